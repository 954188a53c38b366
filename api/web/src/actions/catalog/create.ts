import { Plus } from "lucide-react";
import { actionsOn, filled, flag, list, optionsFrom, pairs, request, type Schema } from "../define.ts";
import { fromYaml } from "../editor/draft.ts";
import { imageField, imageSource } from "./image-source.ts";

type Keys = Record<string, string>;

export interface Creation {
  project: string;
  /** The pool of the root disk in the chosen profiles. */
  pool: string;
  /** The devices of those profiles. */
  devices?: Record<string, Keys>;
  /** What else they give an instance, by field. */
  inherited?: Partial<Record<"cpu" | "memory" | "size" | "network", string | undefined>>;
}

/** A later profile overrides an earlier one. */
export function targetOf(project: string, profiles: Pick<Schema<"Profile">, "config" | "devices">[]): Creation {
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

const none: Keys = {};

export const INITIAL = {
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
  config: none,
  yaml: "",
};

export type CreationInput = typeof INITIAL;

const fromProfiles = (value: string | undefined) => (value ? `${value} (from the profiles)` : undefined);
const isVm = ({ type }: CreationInput) => type === "virtual-machine";
const sourceOf = (input: CreationInput) => (input.source === "iso" && !isVm(input) ? "image" : input.source);
const poolOf = (target: Creation, input: CreationInput) => input.pool || (input.size ? target.pool : "");

function keysOf({ cpu, memory, config }: CreationInput): Keys {
  return { ...filled(config), ...filled({ "limits.cpu": cpu, "limits.memory": memory }) };
}

/** Reads the YAML that the fields of the form override. Throws if it is not valid. */
export function baseOf(yaml: string): Pick<Schema<"InstancePost">, "config" | "devices"> {
  return yaml.trim() ? fromYaml(yaml, ["config", "devices"]) : {};
}

/** A device of the instance replaces the whole device of a profile. So one without a type gets its other keys from there. */
function inherit(own: Keys, ofProfile: Keys = {}): Keys {
  if (own.type) return own;
  const { nictype: _nictype, parent: _parent, ...unconnected } = ofProfile;
  return { ...(own.network ? unconnected : ofProfile), ...own };
}

export function creationBody(target: Creation, input: CreationInput): Schema<"InstancePost"> {
  const { name, description, start, ephemeral, profiles, network, size, iso } = input;
  const [base, pool] = [baseOf(input.yaml), poolOf(target, input)];
  const devices = { ...base.devices };
  if (network) devices.eth0 = { ...devices.eth0, network };
  if (pool) devices.root = { ...devices.root, pool, ...filled({ size }) };
  for (const [name, keys] of Object.entries(devices)) devices[name] = inherit(keys, target.devices?.[name]);
  if (network) devices.eth0 = { ...devices.eth0, type: "nic", name: "eth0" };
  if (pool) devices.root = { ...devices.root, type: "disk", path: "/" };
  // At equal priority, the firmware tries the root disk first, and so the CD only until a system is installed.
  if (sourceOf(input) === "iso")
    devices.setup = { type: "disk", pool: pool || target.pool, source: iso, "boot.priority": "0" };
  return {
    ...{ name, description, start, ephemeral, profiles, devices },
    type: isVm(input) ? "virtual-machine" : "container",
    source: sourceOf(input) === "image" ? imageSource(input.image) : { type: "none" },
    config: { ...base.config, ...keysOf(input) },
  };
}

const PROFILE_DEVICES = {
  root: { type: "disk", path: "/", pool: "default", size: "9GiB", "limits.max": "50MB" },
  eth0: { type: "nic", nictype: "bridged", parent: "br0", "security.mac_filtering": "true" },
};

export const createInstance = actionsOn<Creation>()({
  label: "Create instance",
  icon: Plus,
  need: "edit",
  initial: () => INITIAL,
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
      placeholder: fromProfiles(inherited?.cpu) ?? "Default",
    },
    {
      name: "memory",
      half: true,
      key: "limits.memory",
      label: "Memory",
      placeholder: fromProfiles(inherited?.memory) ?? "Default",
      help: "Such as 2GiB",
    },
    {
      name: "size",
      half: true,
      label: "Root disk size",
      placeholder: fromProfiles(inherited?.size) ?? "Default",
      help: "Such as 20GiB",
    },
    {
      name: "pool",
      half: true,
      label: "Storage pool",
      placeholder: fromProfiles(pool) ?? "Choose…",
      options: optionsFrom(list("/1.0/storage-pools", {}), ({ name }) => name),
    },
    {
      name: "network",
      half: true,
      label: "Network",
      placeholder: fromProfiles(inherited?.network) ?? "None",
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
    ...pairs(keysOf(input)).map((pair) => flag("config", pair)),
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
  done: (_, { name, start }) => `${start ? "Launched" : "Created"} ${name}`,
  example: {
    target: { project: "default", pool: "default", devices: PROFILE_DEVICES },
    reads: { "/1.0/profiles/default": { devices: {} }, "/1.0/profiles/base": { devices: PROFILE_DEVICES } },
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
