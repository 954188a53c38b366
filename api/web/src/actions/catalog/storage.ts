// Actions on storage pools, storage volumes and volume snapshots.
//
// An action declares a change that the user can make: its form (`initial` values and `fields`), the permission that it
// requires (`need`), its API `request`, the equivalent `basalt` `command`, the notification after success (`done`), the
// page to open afterwards (`next`), and an `example` with which a test compares the command with the request. The
// action's target is the object that it acts on. In forms, requests and flags, `target` is the API's name for a member.
import { Camera, Disc, History, Link2, Pencil, Plus, Trash2 } from "lucide-react";
import {
  actionsOn,
  type Field,
  flag,
  href,
  keyValueArgs,
  list,
  optionsFrom,
  request,
  withoutEmptyValues,
} from "../define.ts";
import { defineKind, type ObjectScope } from "./kind.ts";

/** The configuration keys that the form for a new pool shows from the start, without values. */
const USUAL_POOL_KEYS: Record<string, string> = { source: "", size: "" };

export const pools = {
  ...defineKind({
    label: "pool",
    plural: "pools",
    // The subcommand of `basalt` for pools.
    noun: ["storage"],
    path: "/1.0/storage-pools",
    need: "cluster",
    // The name under which `/1.0/metadata/configuration` lists the configuration keys of pools.
    entity: "storage",
    page: ({ name }) => href(["storage", name]),
    list: () => "/storage",
    example: { name: "fast" },
  }),
  create: actionsOn<ObjectScope>()({
    label: "Create pool",
    icon: Plus,
    need: "cluster",
    initial: () => ({ name: "", driver: "btrfs", config: USUAL_POOL_KEYS }),
    fields: () => [
      { name: "name", label: "Name", required: true, help: "The pool is created on all members." },
      {
        name: "driver",
        label: "Driver",
        options: [
          { value: "btrfs", label: "Btrfs" },
          { value: "zfs", label: "ZFS" },
          { value: "dir", label: "Directory" },
          { value: "ceph", label: "Ceph RBD" },
          { value: "shared", label: "Shared directory (NFS)" },
        ],
      },
      { name: "config", label: "Keys", entity: "storage" },
    ],
    request: (_, input) =>
      request("post", "/1.0/storage-pools", {}, { ...input, config: withoutEmptyValues(input.config) }),
    command: (_, { name, driver, config }) => [
      "storage",
      "create",
      name,
      driver,
      ...keyValueArgs(withoutEmptyValues(config)),
    ],
    done: (_, { name }) => `Created the pool ${name}`,
    next: (_, { name }) => href(["storage", name]),
    example: { target: {}, input: { name: "fast", config: { size: "100GiB" } } },
  }),
};

interface VolumeScope {
  pool: string;
  project: string;
}

export interface VolumeTarget extends VolumeScope {
  name: string;
  /** The member that holds the volume. It is "none" or empty if the volume is not tied to a member. */
  location: string;
  content_type: string;
}

const exampleScope = { pool: "default", project: "default" };
const exampleVolume: VolumeTarget = { ...exampleScope, name: "data", location: "node1", content_type: "filesystem" };
const VOLUMES_ROUTE = "/1.0/storage-pools/{name}/volumes/{kind}";
const VOLUME_ROUTE = `${VOLUMES_ROUTE}/{volume}` as const;
const COMMAND_PREFIX = ["storage", "volume"];

export const memberOf = ({ location }: { location: string }) => (location === "none" ? "" : location);

export function volumeParams(target: VolumeTarget) {
  return { name: target.pool, kind: "custom", volume: target.name, project: target.project, target: memberOf(target) };
}

export function volumeHref(target: Omit<VolumeTarget, "content_type">): string {
  return href(["storage", target.pool, target.name], { project: target.project, member: memberOf(target) });
}

const memberField: Field<"target"> = {
  name: "target",
  label: "Member",
  // The permission to read objects that belong to no project, such as members.
  need: "inspect",
  placeholder: "The one that serves this page",
  options: optionsFrom(list("/1.0/cluster/members", {}), ({ server_name }) => server_name),
};

export const createVolume = actionsOn<VolumeScope>()({
  label: "Create volume",
  icon: Plus,
  need: "edit",
  initial: () => ({ name: "", content_type: "filesystem", size: "", target: "" }),
  fields: () => [
    { name: "name", label: "Name", required: true },
    {
      name: "content_type",
      label: "Contents",
      options: [
        { value: "filesystem", label: "File system" },
        { value: "block", label: "Block device for a VM" },
      ],
    },
    { name: "size", label: "Size", placeholder: "The default of the pool", help: "Such as 10GiB" },
    memberField,
  ],
  request: ({ pool, project }, { name, content_type, size, target }) =>
    request(
      "post",
      VOLUMES_ROUTE,
      { name: pool, kind: "custom", project, target },
      { name, type: "custom", ...(content_type === "block" && { content_type }), config: withoutEmptyValues({ size }) },
    ),
  command: ({ pool }, { name, content_type, size, target }) => [
    ...COMMAND_PREFIX,
    "create",
    pool,
    name,
    ...keyValueArgs(withoutEmptyValues({ size })),
    content_type === "block" && "--type=block",
    flag("target", target),
  ],
  done: (_, { name }) => `Created the volume ${name}`,
  example: { target: exampleScope, input: { name: "data", size: "10GiB" } },
});

const isoName = (file: File | null, name: string) =>
  name || (file?.name.replace(/\.iso$/i, "").replace(/[^\w.-]+/g, "-") ?? "");

export const uploadIso = actionsOn<VolumeScope>()({
  label: "Upload ISO",
  icon: Disc,
  need: "edit",
  initial: () => ({ file: null, name: "", target: "" }),
  fields: () => [
    { name: "file", label: "ISO image", required: true },
    { name: "name", label: "Name of the volume", placeholder: "That of the file" },
    memberField,
  ],
  request: ({ pool, project }, { file, name, target }) =>
    request("post", VOLUMES_ROUTE, { name: pool, kind: "custom", project, target }, file ?? new Blob(), {
      "X-Incus-type": "iso",
      "X-Incus-name": isoName(file, name),
    }),
  command: ({ pool }, { file, name, target }) => [
    ...COMMAND_PREFIX,
    "import",
    pool,
    file?.name ?? "FILE",
    isoName(file, name) || false,
    "--type=iso",
    flag("target", target),
  ],
  done: (_, { file, name }) => `Uploaded ${isoName(file, name)}`,
  example: { target: exampleScope, input: { name: "debian" } },
});

const deviceOf = ({ pool, name, content_type }: VolumeTarget, path: string) => ({
  pool,
  source: name,
  ...(content_type === "filesystem" && { path }),
});

export const attachVolume = actionsOn<VolumeTarget>()({
  label: "Attach",
  icon: Link2,
  need: "edit",
  initial: ({ name }: VolumeTarget) => ({ instance: "", device: name, path: `/mnt/${name}` }),
  fields: ({ project, content_type, location }) => [
    {
      name: "instance",
      label: "Instance",
      required: true,
      help: "Only instances on the member of the volume can use it.",
      options: optionsFrom(
        list("/1.0/instances", { project }),
        (instance) =>
          (content_type === "filesystem" || instance.type !== "container") &&
          [instance.location, "none", ""].includes(location) &&
          instance.name,
      ),
    },
    { name: "device", label: "Name of the device", required: true },
    content_type === "filesystem" && { name: "path", label: "Mount path", required: true },
  ],
  request: (target, { instance, device, path }) => {
    const body = { devices: { [device]: { type: "disk", ...deviceOf(target, path) } } };
    return {
      ...request("patch", "/1.0/instances/{name}", { name: instance, project: target.project }, body),
      // Called with the instance's current version just before the request is sent. Returns the body to send.
      revise: ({ expanded_devices }) => {
        if (expanded_devices?.[device])
          throw new Error(`device: ${instance} has a device of that name: choose another`);
        return body;
      },
    };
  },
  command: (target, { instance, device, path }) => [
    ...COMMAND_PREFIX,
    "attach",
    target.pool,
    target.name,
    instance,
    device,
    target.content_type === "filesystem" && path,
  ],
  done: ({ name }, { instance }) => `Attached ${name} to ${instance}`,
  example: { target: exampleVolume, input: { instance: "web1" } },
});

export const snapshotVolume = actionsOn<VolumeTarget>()({
  label: "Take snapshot",
  icon: Camera,
  // The permission to create and restore snapshots and backups.
  need: "protect",
  applies: ({ content_type }) => content_type !== "iso",
  title: ({ name }) => `Take a snapshot of ${name}`,
  initial: () => ({ name: "" }),
  fields: () => [{ name: "name", label: "Name", placeholder: "Automatic" }],
  request: (target, input) => request("post", `${VOLUME_ROUTE}/snapshots`, volumeParams(target), input),
  command: (target, { name }) => [
    ...COMMAND_PREFIX,
    "snapshot",
    "create",
    target.pool,
    target.name,
    name || false,
    flag("target", memberOf(target)),
  ],
  done: ({ name }) => `Took a snapshot of ${name}`,
  example: { target: exampleVolume },
});

export const renameVolume = actionsOn<VolumeTarget>()({
  label: "Rename",
  icon: Pencil,
  need: "edit",
  initial: ({ name }: VolumeTarget) => ({ name }),
  fields: () => [{ name: "name", label: "New name", required: true }],
  request: (target, input) => request("post", VOLUME_ROUTE, volumeParams(target), input),
  command: (target, { name }) => [
    ...COMMAND_PREFIX,
    "rename",
    target.pool,
    target.name,
    name,
    flag("target", memberOf(target)),
  ],
  done: (_, { name }) => `Renamed the volume to ${name}`,
  next: (target, { name }) => volumeHref({ ...target, name }),
  example: { target: exampleVolume, input: { name: "records" } },
});

export const deleteVolume = actionsOn<VolumeTarget>()({
  label: "Delete",
  icon: Trash2,
  need: "edit",
  danger: true,
  confirm: () => ({
    text: "It must not be attached.",
    lost: ["All data in the volume", "All its snapshots"],
    // The user must type the volume's name to confirm.
    typed: true,
  }),
  request: (target) => request("delete", VOLUME_ROUTE, volumeParams(target)),
  command: (target) => [...COMMAND_PREFIX, "delete", target.pool, target.name, flag("target", memberOf(target))],
  done: ({ name }) => `Deleted ${name}`,
  next: ({ pool, project }) => href(["storage", pool], { project }),
  example: { target: exampleVolume },
});

interface VolumeSnapshot {
  name: string;
  project: string;
  volume: VolumeTarget;
}

const exampleSnapshot = { name: "snap0", project: "default", volume: exampleVolume };
const snapshotCommand = (verb: string, { name, volume }: VolumeSnapshot) => [
  ...COMMAND_PREFIX,
  "snapshot",
  verb,
  volume.pool,
  volume.name,
  name,
  flag("target", memberOf(volume)),
];

export const restoreVolume = actionsOn<VolumeSnapshot>()({
  label: "Restore",
  icon: History,
  need: "protect",
  danger: true,
  title: ({ name, volume }) => `Restore ${volume.name} from ${name}`,
  confirm: () => ({
    text: "Stop the instances that use the volume first.",
    lost: ["All changes to the volume since the snapshot"],
  }),
  request: ({ name, volume }) => request("put", VOLUME_ROUTE, volumeParams(volume), { restore: name }),
  command: (target) => snapshotCommand("restore", target),
  done: ({ name, volume }) => `Restored ${volume.name} from ${name}`,
  example: { target: exampleSnapshot },
});

export const deleteVolumeSnapshot = actionsOn<VolumeSnapshot>()({
  label: "Delete",
  icon: Trash2,
  need: "protect",
  danger: true,
  confirm: () => ({ text: "The volume is not changed.", lost: ["The data in the snapshot"] }),
  request: ({ name, volume }) =>
    request("delete", `${VOLUME_ROUTE}/snapshots/{snapshot}`, { ...volumeParams(volume), snapshot: name }),
  command: (target) => snapshotCommand("delete", target),
  done: ({ name }) => `Deleted ${name}`,
  example: { target: exampleSnapshot },
});
