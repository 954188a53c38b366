// Actions that add, edit and remove the devices of an instance or a profile.
//
// An action declares a form, the API `request`, the equivalent `basalt` `command`, the message after success (`done`),
// and an `example` for tests. Its "target" is the object that it acts on, and `lost` lists the data that it destroys.
// A request with `revise` is a read-modify-write: `revise` gets the object as the server currently has it, and returns
// the body to send or throws a `Conflict`. `body` then only records what would be sent without concurrent changes.
import { Pencil, Plus, Trash2 } from "lucide-react";
import { type ApiRequest, actionsOn, Conflict, keyValueArgs, withoutEmptyValues } from "../define.ts";

type Keys = Record<string, string>;

/** The instance or profile that has the devices, as it was last read from the server. */
export interface DeviceParent {
  kind: "instance" | "profile";
  parentName: string;
  project: string;
  url: string;
  /** The fields of the instance or profile that a `PUT` accepts. */
  document: { devices: Record<string, Keys> };
  /** The names of the devices that come from profiles. */
  inheritedNames?: string[];
}

export interface DeviceTarget extends DeviceParent {
  name: string;
  keys: Keys;
  /** Whether the device comes from a profile. */
  inherited: boolean;
}

/** The keys that a device of each type usually needs. */
const USUAL_KEYS: Record<string, string[]> = {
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

/** The name under which `/1.0/metadata/configuration` lists the keys of a device type. */
const entityOf = (type = "") => `device-${type.startsWith("unix-") ? "unix-char-block" : type}`;
const commandPrefix = ({ kind }: DeviceParent) => [kind === "instance" ? "config" : "profile", "device"];
const emptyUsualKeys = (type: string): Keys => Object.fromEntries((USUAL_KEYS[type] ?? []).map((key) => [key, ""]));

const haveSameKeys = (a: Keys | undefined, b: Keys | undefined) =>
  Boolean(a) === Boolean(b) && Object.keys({ ...a, ...b }).every((key) => a?.[key] === b?.[key]);

function addRequest({ url, document }: DeviceParent, name: string, keys: Keys): ApiRequest {
  const body = { devices: { [name]: keys } };
  const revise: ApiRequest["revise"] = ({ devices }) => {
    if (!haveSameKeys(devices[name], document.devices[name]))
      throw new Conflict(`somebody has just set the device ${name}`);
    return body;
  };
  return { method: "patch", url, body, revise };
}

/**
 * Applies the user's changes (from `originalKeys` to `editedKeys`) to the keys that the server has now. Throws a
 * `Conflict` if another client has changed the same key.
 */
function mergeKeys(name: string, originalKeys: Keys, editedKeys: Keys, currentKeys: Keys): Keys {
  if (currentKeys.type !== originalKeys.type) throw new Conflict(`somebody has replaced the device ${name}`);
  const mergedKeys = { ...currentKeys };
  for (const key of Object.keys({ ...originalKeys, ...editedKeys })) {
    if (editedKeys[key] === originalKeys[key]) continue;
    if (currentKeys[key] !== originalKeys[key] && currentKeys[key] !== editedKeys[key])
      throw new Conflict(
        `somebody has ${currentKeys[key] ? `set ${key} to “${currentKeys[key]}”` : `removed ${key}`} meanwhile`,
      );
    mergedKeys[key] = editedKeys[key] ?? "";
  }
  return withoutEmptyValues(mergedKeys);
}

function editRequest({ url, name, keys: originalKeys, inherited }: DeviceTarget, editedKeys: Keys): ApiRequest {
  const revise: ApiRequest["revise"] = (currentObject) => {
    const currentKeys = currentObject.devices[name] ?? (inherited ? currentObject.expanded_devices?.[name] : undefined);
    if (!currentKeys) throw new Conflict(`somebody has removed the device ${name}`);
    return { devices: { [name]: mergeKeys(name, originalKeys, editedKeys, currentKeys) } };
  };
  return { method: "patch", url, body: { devices: { [name]: editedKeys } }, revise };
}

function removeRequest({ url, document, name, keys }: DeviceTarget): ApiRequest {
  // The body keeps only the fields that `document` has, because a `PUT` accepts only those.
  const withoutDevice = (object: DeviceParent["document"]) => ({
    ...Object.fromEntries(Object.entries(object).filter(([field]) => field in document)),
    devices: Object.fromEntries(Object.entries(object.devices).filter(([deviceName]) => deviceName !== name)),
  });
  const revise: ApiRequest["revise"] = (currentObject) => {
    const currentDevice = currentObject.devices[name];
    if (currentDevice && !haveSameKeys(currentDevice, keys))
      throw new Conflict(`somebody has changed the device ${name}`);
    return withoutDevice(currentObject);
  };
  return { method: "put", url, body: withoutDevice(document), revise };
}

const exampleProxy = { type: "proxy", listen: "tcp:0.0.0.0:8080", connect: "tcp:127.0.0.1:80" };
const exampleParent: DeviceParent = {
  kind: "instance",
  parentName: "web1",
  project: "default",
  url: "/1.0/instances/web1?project=default",
  document: { devices: { http: exampleProxy } },
};
const exampleDevice = { ...exampleParent, name: "http", keys: exampleProxy, inherited: false };

/** The form stores the keys of each device type separately, so that switching the type loses no input. */
const keysOfChosenType = (input: Record<string, string | Keys>): Keys =>
  withoutEmptyValues(Object(input[`keys.${input.type}`]));

export const addDevice = actionsOn<DeviceParent>()({
  label: "Add device",
  icon: Plus,
  need: "edit",
  title: ({ parentName }) => `Add a device to ${parentName}`,
  initial: (): Record<string, string | Keys> => ({
    name: "",
    type: "disk",
    ...Object.fromEntries(Object.keys(USUAL_KEYS).map((type) => [`keys.${type}`, emptyUsualKeys(type)])),
  }),
  fields: (_, { type }) => [
    { name: "name", label: "Name", required: true },
    { name: "type", label: "Type", options: Object.keys(USUAL_KEYS) },
    { name: `keys.${type}`, label: "Keys", entity: entityOf(String(type)) },
  ],
  confirm: ({ document, inheritedNames }, { name }) =>
    Object.hasOwn(document.devices, String(name)) || inheritedNames?.includes(String(name))
      ? { text: "Choose another name to keep it.", lost: [`The existing device ${name}`] }
      : undefined,
  request: (target, input) =>
    addRequest(target, String(input.name), { ...keysOfChosenType(input), type: String(input.type) }),
  command: (target, input) => [
    ...commandPrefix(target),
    "add",
    target.parentName,
    String(input.name),
    String(input.type),
    ...keyValueArgs(keysOfChosenType(input)),
  ],
  done: (_, { name }) => `Added the device ${name}`,
  example: {
    target: { ...exampleParent, document: { devices: {} } },
    input: { name: "lan", type: "nic", "keys.nic": { network: "lan" } },
  },
});

function changedKeys({ keys: { type: _, ...oldKeys } }: DeviceTarget, newKeys: Keys): Keys {
  const names = Object.keys({ ...oldKeys, ...newKeys }).filter((key) => (oldKeys[key] ?? "") !== (newKeys[key] ?? ""));
  return Object.fromEntries(names.map((key) => [key, newKeys[key] ?? ""]));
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
  request: (target, { keys }) => editRequest(target, { ...withoutEmptyValues(keys), type: target.keys.type ?? "" }),
  command: (target, { keys }) => [
    ...commandPrefix(target),
    target.inherited ? "override" : "set",
    target.parentName,
    target.name,
    ...keyValueArgs(changedKeys(target, keys)),
  ],
  done: ({ name }) => `Saved the device ${name}`,
  example: { target: exampleDevice, input: { keys: { listen: "tcp:0.0.0.0:8081", connect: exampleProxy.connect } } },
});

export const removeDevice = actionsOn<DeviceTarget>()({
  label: "Remove",
  icon: Trash2,
  need: "edit",
  danger: true,
  applies: ({ inherited }) => !inherited,
  title: ({ name }) => `Remove the device ${name}`,
  confirm: () => ({ text: "A storage volume is only detached, and keeps its data." }),
  request: removeRequest,
  command: (target) => [...commandPrefix(target), "remove", target.parentName, target.name],
  done: ({ name }) => `Removed the device ${name}`,
  example: { target: exampleDevice },
});
