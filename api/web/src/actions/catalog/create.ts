// The action that creates an instance, and the conversion of its form into a request. An action declares a form, an API
// request, and the equivalent `basalt` command. The action's target is the object that the action applies to. The
// form field `target` is unrelated: it names the member for the instance.
import { Plus } from "lucide-react";
import {
  actionsOn,
  flag,
  keyValueArgs,
  list,
  optionsFrom,
  request,
  type Schema,
  withoutEmptyValues,
} from "../define.ts";
import { fromYaml } from "../editor/draft.ts";
import { imageField, imageSource } from "./image-source.ts";

/** Configuration keys with their values, for an instance or a device. */
type Keys = Record<string, string>;

/** The target of the action: the project, and the settings that the chosen profiles provide. */
export interface CreationTarget {
  project: string;
  /** The pool of the root disk in the chosen profiles. */
  pool: string;
  /** The devices of the chosen profiles. */
  devices?: Record<string, Keys>;
  /** The values that the chosen profiles provide, by form field. They are shown as placeholders. */
  inherited?: Partial<Record<"cpu" | "memory" | "size" | "network", string | undefined>>;
}

/** Merges the chosen profiles. A later profile overrides an earlier one. */
export function creationTargetOf(
  project: string,
  profiles: Pick<Schema<"Profile">, "config" | "devices">[],
): CreationTarget {
  const keys = Object.fromEntries(profiles.flatMap(({ config }) => Object.entries(config)));
  const devices = Object.fromEntries(profiles.flatMap((profile) => Object.entries(profile.devices)));
  const root = Object.values(devices).find(({ path }) => path === "/");
  const inherited = {
    cpu: keys["limits.cpu"],
    memory: keys["limits.memory"],
    size: root?.size,
    network: devices.eth0?.network,
  };
  return { project, pool: root?.pool ?? "", devices: { ...devices, ...(root && { root }) }, inherited };
}

const NO_KEYS: Keys = {};

/** The initial values of the form. */
export const INITIAL_CREATION_INPUT = {
  name: "",
  type: "container",
  source: "image",
  image: "",
  iso: "",
  cpu: "",
  memory: "",
  size: "",
  pool: "",
  network: "",
  target: "",
  profiles: ["default"],
  description: "",
  start: true as boolean,
  ephemeral: false as boolean,
  config: NO_KEYS,
  yaml: "",
};

export type CreationInput = typeof INITIAL_CREATION_INPUT;

const inheritedPlaceholder = (value: string | undefined) => (value ? `${value} (from the profiles)` : undefined);
const isVm = ({ type }: CreationInput) => type === "virtual-machine";
const sourceOf = (input: CreationInput) => (input.source === "iso" && !isVm(input) ? "image" : input.source);
/** The pool of the instance's own root disk device, which it needs if the form sets a pool or a size; else empty. */
const poolOf = (target: CreationTarget, input: CreationInput) => input.pool || (input.size ? target.pool : "");

function configOf({ cpu, memory, config }: CreationInput): Keys {
  return { ...withoutEmptyValues(config), ...withoutEmptyValues({ "limits.cpu": cpu, "limits.memory": memory }) };
}

/** Parses the form's YAML field, whose values the other fields override. Throws if the YAML is invalid. */
export function parseBaseYaml(yaml: string): Pick<Schema<"InstancePost">, "config" | "devices"> {
  return yaml.trim() ? fromYaml(yaml, ["config", "devices"]) : {};
}

/**
 * An instance's device replaces the profile's device of the same name completely. A device without a type is therefore
 * completed with the keys of the profile's device.
 */
function inheritDeviceKeys(instanceDevice: Keys, profileDevice: Keys = {}): Keys {
  if (instanceDevice.type) return instanceDevice;
  const { nictype: _nictype, parent: _parent, ...withoutHostInterface } = profileDevice;
  return { ...(instanceDevice.network ? withoutHostInterface : profileDevice), ...instanceDevice };
}

export function creationBody(target: CreationTarget, input: CreationInput): Schema<"InstancePost"> {
  const { name, description, start, ephemeral, profiles, network, size, iso } = input;
  const base = parseBaseYaml(input.yaml);
  const pool = poolOf(target, input);
  const devices = { ...base.devices };
  if (network) devices.eth0 = { ...devices.eth0, network };
  if (pool) devices.root = { ...devices.root, pool, ...withoutEmptyValues({ size }) };
  for (const [name, keys] of Object.entries(devices)) devices[name] = inheritDeviceKeys(keys, target.devices?.[name]);
  if (network) devices.eth0 = { ...devices.eth0, type: "nic", name: "eth0" };
  if (pool) devices.root = { ...devices.root, type: "disk", path: "/" };
  // At equal priority, the firmware tries the root disk first. It therefore boots the ISO only until a system is
  // installed.
  if (sourceOf(input) === "iso")
    devices.setup = { type: "disk", pool: pool || target.pool, source: iso, "boot.priority": "0" };
  return {
    ...{ name, description, start, ephemeral, profiles, devices },
    type: isVm(input) ? "virtual-machine" : "container",
    source: sourceOf(input) === "image" ? imageSource(input.image) : { type: "none" },
    config: { ...base.config, ...configOf(input) },
  };
}

const EXAMPLE_PROFILE_DEVICES = {
  root: { type: "disk", path: "/", pool: "default", size: "9GiB", "limits.max": "50MB" },
  eth0: { type: "nic", nictype: "bridged", parent: "br0", "security.mac_filtering": "true" },
};

export const createInstance = actionsOn<CreationTarget>()({
  label: "Create instance",
  icon: Plus,
  need: "edit",
  initial: () => INITIAL_CREATION_INPUT,
  // A field with `half` is half as wide, and one with `need` is hidden from users who lack that permission. `key` is
  // the server's name for the field in error messages, and `entity` selects the list of valid configuration keys.
  fields: ({ project, pool, inherited }, input) => [
    { name: "name", half: true, label: "Name", required: true, placeholder: "web1" },
    {
      name: "type",
      half: true,
      label: "Type",
      options: [
        { value: "container", label: "Container" },
        { value: "virtual-machine", label: "Virtual machine" },
      ],
    },
    {
      name: "source",
      half: true,
      label: "Root disk contents",
      options: [
        { value: "image", label: "An image" },
        ...(isVm(input) ? [{ value: "iso", label: "Install from an ISO volume" }] : []),
        { value: "empty", label: "Empty" },
      ],
    },
    sourceOf(input) === "image" && { ...imageField(project, input.type), half: true },
    sourceOf(input) === "iso" && {
      name: "iso",
      half: true,
      label: "ISO volume",
      required: true,
      help: "Upload one on the page of the storage pool.",
      options: optionsFrom(
        list("/1.0/storage-pools/{name}/volumes", { name: input.pool || pool, project }),
        (volume) => volume.content_type === "iso" && volume.name,
      ),
    },
    {
      name: "cpu",
      half: true,
      key: "limits.cpu",
      label: "CPUs",
      placeholder: inheritedPlaceholder(inherited?.cpu) ?? "Default",
    },
    {
      name: "memory",
      half: true,
      key: "limits.memory",
      label: "Memory",
      placeholder: inheritedPlaceholder(inherited?.memory) ?? "Default",
      help: "Such as 2GiB",
    },
    {
      name: "size",
      half: true,
      label: "Root disk size",
      placeholder: inheritedPlaceholder(inherited?.size) ?? "Default",
      help: "Such as 20GiB",
    },
    {
      name: "pool",
      half: true,
      label: "Storage pool",
      placeholder: inheritedPlaceholder(pool) ?? "Choose…",
      options: optionsFrom(list("/1.0/storage-pools", {}), ({ name }) => name),
    },
    {
      name: "network",
      half: true,
      label: "Network",
      placeholder: inheritedPlaceholder(inherited?.network) ?? "None",
      options: optionsFrom(list("/1.0/networks", { project }), ({ name, managed }) => managed && name),
    },
    {
      name: "target",
      half: true,
      label: "Member",
      need: "inspect",
      placeholder: "Chosen by the scheduler",
      options: optionsFrom(list("/1.0/cluster/members", {}), ({ server_name }) => server_name),
    },
    {
      name: "profiles",
      label: "Profiles",
      options: optionsFrom(list("/1.0/profiles", { project }), ({ name }) => name),
    },
    { name: "description", label: "Description" },
    { name: "start", label: "Start after creation" },
    { name: "ephemeral", label: "Ephemeral", help: "The instance is deleted when it stops." },
    { name: "config", label: "Other keys", entity: "instance" },
    {
      name: "yaml",
      label: "YAML",
      rows: 4,
      mono: true,
      placeholder: "config: {}\ndevices: {}",
      help: "More keys and devices, such as cloud-init.user-data. The fields above override them.",
    },
  ],
  request: (target, input) =>
    request("post", "/1.0/instances", { project: target.project, target: input.target }, creationBody(target, input)),
  command: (target, input) => [
    input.start ? "launch" : "create",
    sourceOf(input) === "image" && input.image,
    input.name,
    sourceOf(input) === "iso" ? flag("iso", input.iso) : flag("empty", sourceOf(input) === "empty"),
    flag("vm", isVm(input)),
    ...keyValueArgs(configOf(input)).map((pair) => flag("config", pair)),
    flag("storage", poolOf(target, input)),
    flag("device", input.size && `root,size=${input.size}`),
    flag("network", input.network),
    flag("target", input.target),
    ...(input.profiles.join() === "default" ? [] : input.profiles.map((name) => flag("profile", name))),
    flag("no-profiles", input.profiles.length === 0),
    flag("description", input.description),
    flag("ephemeral", input.ephemeral),
  ],
  stdin: (_, { yaml }) => (yaml.trim() ? yaml : undefined),
  // The notification after success.
  done: (_, { name, start }) => `${start ? "Launched" : "Created"} ${name}`,
  // A test checks that the command for this example sends the same requests as the action. `reads` holds the responses
  // to the command's preliminary `GET` requests.
  example: {
    target: { project: "default", pool: "default", devices: EXAMPLE_PROFILE_DEVICES },
    reads: { "/1.0/profiles/default": { devices: {} }, "/1.0/profiles/base": { devices: EXAMPLE_PROFILE_DEVICES } },
    input: {
      name: "web2",
      image: "images:debian/12",
      memory: "1GiB",
      size: "5GiB",
      network: "lan",
      profiles: ["default", "base"],
      yaml: "config: {user.tags: web}",
    },
  },
});
