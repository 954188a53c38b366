// Actions that copy or replace an instance's data.
//
// In each action, `need` is the required permission ("protect" covers snapshots and backups, "recover" covers
// rebuilding), `command` returns the equivalent `basalt` arguments (`false` entries are omitted), `done` is the
// notification after success, `next` is the page to open afterwards, and `example` is the input of a test. In a
// confirmation, `lost` lists the data that is destroyed, and `typed` makes the user type the instance's name.
import { Copy, Disc, Download, RotateCcw, Trash2, Upload } from "lucide-react";
import { actionsOn, flag, href, list, optionsFrom, request, withoutEmptyValues } from "../define.ts";
import { imageField, imageSource } from "./image-source.ts";
import { exampleRunningInstance, exampleStoppedInstance, hasGuest, type InstanceTarget } from "./instance.ts";

const action = actionsOn<InstanceTarget>();
const blockedWhileRunning = (instance: InstanceTarget) => hasGuest(instance) && "Stop the instance first";

export const copyInstance = action({
  label: "Copy",
  icon: Copy,
  need: "edit",
  initial: ({ name }: InstanceTarget) => ({ name: `${name}-copy`, snapshots: true }),
  fields: () => [
    { name: "name", label: "Name of the copy", required: true, help: "It gets new addresses, and is not started." },
    { name: "snapshots", label: "Copy the snapshots" },
  ],
  request: ({ name: source, project, ephemeral }, { name, snapshots }) =>
    request(
      "post",
      "/1.0/instances",
      { project },
      { name, ephemeral, source: { type: "copy", source, project, instance_only: !snapshots } },
    ),
  command: ({ name }, input) => ["copy", name, input.name, flag("instance-only", !input.snapshots)],
  done: ({ name }, input) => `Copied ${name} to ${input.name}`,
  next: ({ project }, { name }) => href(["instances", name], { project }),
  example: { target: exampleRunningInstance, input: { snapshots: false } },
});

export const publishInstance = action({
  label: "Create image",
  icon: Disc,
  need: "edit",
  title: ({ name }) => `Create an image from ${name}`,
  blocked: blockedWhileRunning,
  initial: ({ name }: InstanceTarget) => ({ alias: name }),
  fields: () => [{ name: "alias", label: "Alias", required: true }],
  request: ({ name, project }, { alias }) =>
    request("post", "/1.0/images", { project }, { source: { type: "instance", name }, aliases: [{ name: alias }] }),
  command: ({ name }, { alias }) => ["publish", name, flag("alias", alias)],
  done: (_, { alias }) => `Created the image ${alias}`,
  example: { target: exampleStoppedInstance },
});

export const reinstallInstance = action({
  label: "Reinstall",
  icon: RotateCcw,
  need: "recover",
  danger: true,
  blocked: (instance) =>
    blockedWhileRunning(instance) ||
    (typeof instance.snapshots === "number" && instance.snapshots > 0 && "Delete its snapshots first"),
  initial: () => ({ image: "" }),
  fields: ({ project, type }) => [imageField(project, type)],
  confirm: () => ({
    text: "The configuration, the addresses and attached volumes are kept.",
    lost: ["All files on the root disk"],
    typed: true,
  }),
  request: ({ name, project }, { image }) =>
    request("post", "/1.0/instances/{name}/rebuild", { name, project }, { source: imageSource(image) }),
  command: ({ name }, { image }) => ["rebuild", image, name],
  done: ({ name }) => `Reinstalled ${name}`,
  example: { target: exampleStoppedInstance, input: { image: "images:debian/12" } },
});

const DAY_MS = 86_400_000;

export const exportInstance = action({
  label: "Export",
  icon: Download,
  need: "protect",
  initial: () => ({ snapshots: true }),
  fields: () => [{ name: "snapshots", label: "Include the snapshots" }],
  confirm: () => ({ text: "The backup file can be downloaded for one day. It contains the attached volumes." }),
  request: ({ name, project }, { snapshots }) =>
    request(
      "post",
      "/1.0/instances/{name}/backups",
      { name, project },
      { instance_only: !snapshots, expires_at: new Date(Date.now() + DAY_MS).toISOString() },
    ),
  command: ({ name }, { snapshots }) => ["export", name, flag("instance-only", !snapshots)],
  done: ({ name }) => `The backup file of ${name} is ready for download`,
  next: ({ name, project }) => href(["instances", name], { project, tab: "backups" }),
  example: { target: exampleRunningInstance, input: { snapshots: false } },
});

export interface BackupFile {
  name: string;
  instance: string;
  project: string;
}

const deleteBackupRequest = ({ name, instance, project }: BackupFile) =>
  request("delete", "/1.0/instances/{name}/backups/{backup}", { name: instance, backup: name, project });

export const deleteBackupFile = actionsOn<BackupFile>()({
  label: "Delete",
  icon: Trash2,
  need: "protect",
  danger: true,
  confirm: () => ({ text: "The backup file can no longer be downloaded. The instance is not changed." }),
  request: deleteBackupRequest,
  command: (file) => ["query", "--request=DELETE", "--wait", deleteBackupRequest(file).url],
  done: ({ name }) => `Deleted ${name}`,
  example: { target: { name: "backup0", instance: "web1", project: "default" } },
});

export const importInstance = actionsOn<{ project: string }>()({
  label: "Import",
  icon: Upload,
  need: "edit",
  title: () => "Import an instance",
  initial: () => ({ file: null, name: "", pool: "" }),
  fields: () => [
    { name: "file", label: "Backup file", required: true, help: "An export of Basalt, LXD or Incus." },
    { name: "name", label: "Name", placeholder: "The original name" },
    {
      name: "pool",
      label: "Storage pool",
      placeholder: "The original pool, or that of the default profile",
      options: optionsFrom(list("/1.0/storage-pools", {}), ({ name }) => name),
    },
  ],
  request: ({ project }, { file, name, pool }) =>
    request(
      "post",
      "/1.0/instances",
      { project },
      file ?? new Blob(),
      withoutEmptyValues({ "X-Incus-name": name, "X-Incus-pool": pool }),
    ),
  command: (_, { file, name, pool }) => ["import", file?.name ?? "FILE", name || false, flag("storage", pool)],
  done: () => "Imported the instance",
  example: { target: { project: "default" }, input: { name: "web2", pool: "default" } },
});
