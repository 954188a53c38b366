import { Pencil, Plus, Trash2 } from "lucide-react";
import { type ApiRequest, actionsOn, Conflict, filled, pairs } from "../define.ts";

type Keys = Record<string, string>;

/** An instance or a profile, as it was read. */
export interface DeviceOwner {
  kind: "instance" | "profile";
  owner: string;
  project: string;
  url: string;
  /** All that its `PUT` takes. */
  document: { devices: Record<string, Keys> };
  /** The names of the devices that come from profiles. */
  inheritedNames?: string[];
}

export interface DeviceTarget extends DeviceOwner {
  name: string;
  keys: Keys;
  /** Whether it comes from a profile. */
  inherited: boolean;
}

/** The keys that a device of each type usually needs. */
const USUAL: Record<string, string[]> = {
  disk: ["pool", "source", "path"],
  nic: ["network"],
  proxy: ["listen", "connect"],
  tpm: [],
  gpu: [],
  pci: ["address"],
  usb: ["vendorid", "productid"],
  "unix-char": ["source", "path"],
  "unix-block": ["source", "path"],
};

const entityOf = (type = "") => `device-${type.startsWith("unix-") ? "unix-char-block" : type}`;
const noun = ({ kind }: DeviceOwner) => [kind === "instance" ? "config" : "profile", "device"];
const usual = (type: string): Keys => Object.fromEntries((USUAL[type] ?? []).map((key) => [key, ""]));

const isSame = (a: Keys | undefined, b: Keys | undefined) =>
  Boolean(a) === Boolean(b) && Object.keys({ ...a, ...b }).every((key) => a?.[key] === b?.[key]);

function add({ url, document }: DeviceOwner, name: string, keys: Keys): ApiRequest {
  const body = { devices: { [name]: keys } };
  const revise: ApiRequest["revise"] = ({ devices }) => {
    if (!isSame(devices[name], document.devices[name])) throw new Conflict(`somebody has just set the device ${name}`);
    return body;
  };
  return { method: "patch", url, body, revise };
}

/** Applies the changes from `shown` to `mine` to the keys that a device has now. */
function mergeKeys(name: string, shown: Keys, mine: Keys, theirs: Keys): Keys {
  if (theirs.type !== shown.type) throw new Conflict(`somebody has replaced the device ${name}`);
  const merged = { ...theirs };
  for (const key of Object.keys({ ...shown, ...mine })) {
    if (mine[key] === shown[key]) continue;
    if (theirs[key] !== shown[key] && theirs[key] !== mine[key])
      throw new Conflict(`somebody has ${theirs[key] ? `set ${key} to “${theirs[key]}”` : `removed ${key}`} meanwhile`);
    merged[key] = mine[key] ?? "";
  }
  return filled(merged);
}

function edit({ url, name, keys: shown, inherited }: DeviceTarget, mine: Keys): ApiRequest {
  const revise: ApiRequest["revise"] = (current) => {
    const theirs = current.devices[name] ?? (inherited ? current.expanded_devices?.[name] : undefined);
    if (!theirs) throw new Conflict(`somebody has removed the device ${name}`);
    return { devices: { [name]: mergeKeys(name, shown, mine, theirs) } };
  };
  return { method: "patch", url, body: { devices: { [name]: mine } }, revise };
}

function remove({ url, document, name, keys }: DeviceTarget): ApiRequest {
  const without = (object: DeviceOwner["document"]) => ({
    ...Object.fromEntries(Object.entries(object).filter(([field]) => field in document)),
    devices: Object.fromEntries(Object.entries(object.devices).filter(([other]) => other !== name)),
  });
  const revise: ApiRequest["revise"] = (current) => {
    const present = current.devices[name];
    if (present && !isSame(present, keys)) throw new Conflict(`somebody has changed the device ${name}`);
    return without(current);
  };
  return { method: "put", url, body: without(document), revise };
}

const proxy = { type: "proxy", listen: "tcp:0.0.0.0:8080", connect: "tcp:127.0.0.1:80" };
const owner: DeviceOwner = {
  kind: "instance",
  owner: "web1",
  project: "default",
  url: "/1.0/instances/web1?project=default",
  document: { devices: { http: proxy } },
};
const device = { ...owner, name: "http", keys: proxy, inherited: false };

/** Each type has keys of its own in the input, so that a change of the type loses none. */
const keysFor = (input: Record<string, string | Keys>): Keys => filled(Object(input[`keys.${input.type}`]));

export const addDevice = actionsOn<DeviceOwner>()({
  label: "Add device",
  icon: Plus,
  need: "edit",
  title: ({ owner }) => `Add a device to ${owner}`,
  initial: (): Record<string, string | Keys> => ({
    name: "",
    type: "disk",
    ...Object.fromEntries(Object.keys(USUAL).map((type) => [`keys.${type}`, usual(type)])),
  }),
  fields: (_, { type }) => [
    { name: "name", label: "Name", required: true },
    { name: "type", label: "Type", options: Object.keys(USUAL) },
    { name: `keys.${type}`, label: "Keys", entity: entityOf(String(type)) },
  ],
  confirm: ({ document, inheritedNames }, { name }) =>
    Object.hasOwn(document.devices, String(name)) || inheritedNames?.includes(String(name))
      ? { text: "Choose another name to keep it.", lost: [`The existing device ${name}`] }
      : undefined,
  request: (target, input) => add(target, String(input.name), { ...keysFor(input), type: String(input.type) }),
  command: (target, input) => [
    ...noun(target),
    "add",
    target.owner,
    String(input.name),
    String(input.type),
    ...pairs(keysFor(input)),
  ],
  done: (_, { name }) => `Added the device ${name}`,
  example: {
    target: { ...owner, document: { devices: {} } },
    input: { name: "lan", type: "nic", "keys.nic": { network: "lan" } },
  },
});

function changes({ keys: { type: _, ...before } }: DeviceTarget, after: Keys): Keys {
  const names = Object.keys({ ...before, ...after }).filter((key) => (before[key] ?? "") !== (after[key] ?? ""));
  return Object.fromEntries(names.map((key) => [key, after[key] ?? ""]));
}

export const editDevice = actionsOn<DeviceTarget>()({
  label: "Edit",
  submit: "Save",
  icon: Pencil,
  need: "edit",
  title: ({ name, inherited }) => `${inherited ? "Override" : "Edit"} the device ${name}`,
  initial: ({ keys: { type: _, ...keys } }) => ({ keys }),
  fields: ({ keys }) => [{ name: "keys", label: "Keys", entity: entityOf(keys.type) }],
  confirm: ({ inherited }) =>
    inherited
      ? { text: "The instance gets its own copy of the device, and no longer follows the profile." }
      : undefined,
  request: (target, { keys }) => edit(target, { ...filled(keys), type: target.keys.type ?? "" }),
  command: (target, { keys }) => [
    ...noun(target),
    target.inherited ? "override" : "set",
    target.owner,
    target.name,
    ...pairs(changes(target, keys)),
  ],
  done: ({ name }) => `Saved the device ${name}`,
  example: { target: device, input: { keys: { listen: "tcp:0.0.0.0:8081", connect: proxy.connect } } },
});

export const removeDevice = actionsOn<DeviceTarget>()({
  label: "Remove",
  icon: Trash2,
  need: "edit",
  danger: true,
  applies: ({ inherited }) => !inherited,
  title: ({ name }) => `Remove the device ${name}`,
  confirm: () => ({ text: "A storage volume is only detached, and keeps its data." }),
  request: remove,
  command: (target) => [...noun(target), "remove", target.owner, target.name],
  done: ({ name }) => `Removed the device ${name}`,
  example: { target: device },
});
