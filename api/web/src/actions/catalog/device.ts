import { Pencil, Plus, Trash2 } from "lucide-react";
import { type ApiRequest, actionsOn, filled, pairs } from "../define.ts";

type Keys = Record<string, string>;

/** An instance or a profile, as it was read. */
export interface DeviceOwner {
  kind: "instance" | "profile";
  owner: string;
  project: string;
  url: string;
  etag: string;
  /** All that its `PUT` takes. */
  document: { devices: Record<string, Keys> };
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

/** Replaces one device, and so keeps what others have changed meanwhile. */
function replace({ url }: DeviceOwner, name: string, keys: Keys): ApiRequest {
  return { method: "patch", url, body: { devices: { [name]: keys } } };
}

function remove({ url, etag, document, name }: DeviceTarget): ApiRequest {
  const devices = Object.fromEntries(Object.entries(document.devices).filter(([other]) => other !== name));
  return { method: "put", url, body: { ...document, devices }, headers: { "If-Match": etag } };
}

const proxy = { type: "proxy", listen: "tcp:0.0.0.0:8080", connect: "tcp:127.0.0.1:80" };
const owner: DeviceOwner = {
  kind: "instance",
  owner: "web1",
  project: "default",
  url: "/1.0/instances/web1?project=default",
  etag: "1",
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
  confirm: ({ document }, { name }) =>
    Object.hasOwn(document.devices, String(name))
      ? { text: "Choose another name to keep it.", lost: [`The existing device ${name}`] }
      : undefined,
  request: (target, input) => replace(target, String(input.name), { ...keysFor(input), type: String(input.type) }),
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
  request: (target, { keys }) => replace(target, target.name, { ...filled(keys), type: target.keys.type ?? "" }),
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
