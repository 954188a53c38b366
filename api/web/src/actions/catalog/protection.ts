// Actions for data protection: standby copies, failover, scheduled backups and backup targets.
//
// In each action, `need` is the required permission: "inspect" reads and "cluster" changes objects outside projects.
// `command` returns the equivalent `basalt` arguments, `done` is the notification after success, and `next` is the page
// to open afterwards. `example` is the input of a test; its `target` is the object that the action is applied to. In a
// confirmation, `lost` lists the data that is destroyed, and `typed` makes the user type the object's name.
import { CloudUpload, FlaskConical, History, Plus, ShieldCheck, Trash2 } from "lucide-react";
import {
  type ApiRequest,
  actionsOn,
  Conflict,
  flag,
  href,
  keyValueArgs,
  list,
  optionsFrom,
  request,
  withoutEmptyValues,
} from "../define.ts";

export interface ProtectedInstance {
  name: string;
  project: string;
  /** The configured number of standby copies. */
  wanted_standbys: number;
  failover: boolean;
  backup: { target: string } | null;
}

const exampleInstance: ProtectedInstance = {
  name: "web1",
  project: "default",
  wanted_standbys: 0,
  failover: false,
  backup: { target: "nas" },
};

const initialProtection = ({ wanted_standbys, failover, backup }: ProtectedInstance) => ({
  copies: String(wanted_standbys),
  failover,
  target: backup?.target ?? "",
});

type ProtectionInput = ReturnType<typeof initialProtection>;

/**
 * Whether the form shows the failover option. It does so if standby copies are selected, or if the instance already has
 * failover without copies, which is possible in a shared pool. Removing the last copy also disables failover.
 */
const offersFailover = (instance: ProtectedInstance, { copies }: ProtectionInput) =>
  copies !== "0" || (instance.wanted_standbys === 0 && instance.failover);

function keysOf(instance: ProtectedInstance, input: ProtectionInput): Record<string, string> {
  return {
    "replication.targets": input.copies,
    "replication.failover": String(input.failover && offersFailover(instance, input)),
    "backups.target": input.target,
  };
}

/** Returns only the keys that the user has changed, so that the other keys are still inherited from the profiles. */
function changedKeys(instance: ProtectedInstance, input: ProtectionInput): Record<string, string> {
  const originalKeys = keysOf(instance, initialProtection(instance));
  return Object.fromEntries(
    Object.entries(keysOf(instance, input)).filter(([key, value]) => originalKeys[key] !== value),
  );
}

function protectRequest(instance: ProtectedInstance, input: ProtectionInput): ApiRequest {
  const config = changedKeys(instance, input);
  const originalKeys = keysOf(instance, initialProtection(instance));
  // `revise` is called with the instance as it is just before the request is sent, and returns the body to send.
  const revise: ApiRequest["revise"] = ({ expanded_config: currentConfig = {} }) => {
    const currentKeys: Record<string, string> = {
      "replication.targets": currentConfig["replication.targets"] ?? "0",
      "replication.failover": String(/^(true|1|yes|on)$/i.test(currentConfig["replication.failover"] ?? "")),
      "backups.target": currentConfig["backups.target"] ?? "",
    };
    const conflictingKey = Object.keys(config).find(
      (key) => currentKeys[key] !== originalKeys[key] && currentKeys[key] !== config[key],
    );
    if (conflictingKey)
      throw new Conflict(`somebody has set ${conflictingKey} to “${currentKeys[conflictingKey]}” meanwhile`);
    return { config };
  };
  const { name, project } = instance;
  return { ...request("patch", "/1.0/instances/{name}", { name, project }, { config }), revise };
}

export const protectInstance = actionsOn<ProtectedInstance>()({
  label: "Protect",
  submit: "Save",
  icon: ShieldCheck,
  need: "edit",
  initial: initialProtection,
  fields: (instance, input) => [
    {
      name: "copies",
      key: "replication.targets",
      label: "Standby copies",
      options: [{ value: "0", label: "None" }, "1", "2"],
      help: "Other members keep a recent copy, from which the instance can start if its member fails.",
    },
    offersFailover(instance, input) && {
      name: "failover",
      key: "replication.failover",
      label: "Fail over automatically",
    },
    {
      name: "target",
      key: "backups.target",
      label: "Backup target",
      placeholder: "None, or that of the profiles",
      options: optionsFrom(list("/1.0/backup-targets", {}), ({ name }) => name),
      // Users without this permission cannot list the backup targets, and get a plain text field.
      optionsNeed: "inspect",
      help: "The target decides when backups are made and how long they are kept; the key backups.schedule overrides the times.",
    },
  ],
  request: protectRequest,
  command: (instance, input) => {
    const changes = keyValueArgs(changedKeys(instance, input));
    return ["config", "set", instance.name, ...(changes.length > 0 ? changes : ["KEY=VALUE"])];
  },
  done: ({ name }) => `Changed the protection of ${name}`,
  example: { target: exampleInstance, input: { copies: "1", failover: true } },
});

export const backUpInstance = actionsOn<ProtectedInstance>()({
  label: "Back up now",
  icon: CloudUpload,
  need: "cluster",
  blocked: ({ backup }) => !backup && "Choose a backup target with “Protect” first",
  request: ({ name, project, backup }) =>
    request("post", "/1.0/backup-targets/{name}/backups", { name: backup?.target ?? "", project }, { name }),
  command: ({ name, backup }) => ["backup", "run", backup?.target ?? "TARGET", name],
  done: ({ name }) => `Backed up ${name}`,
  example: { target: exampleInstance },
});

/** A backup in a backup target. */
export interface StoredBackup {
  /** The name of the instance or volume that was backed up. */
  name: string;
  project: string;
  id: string;
  /** The name of the backup target. */
  store: string;
}

const exampleBackup: StoredBackup = {
  name: "web1",
  project: "default",
  id: "0199c82c-c000-7000-8000-000000000001",
  store: "nas",
};
const example = {
  target: exampleBackup,
  // The responses to the `GET` requests that the `basalt` command sends first.
  reads: { "/1.0/backup-targets/nas/backups": [{ ...exampleBackup, type: "container" }] },
};
const BACKUP_ROUTE = "/1.0/backup-targets/{name}/backups/{backup}";

export const restoreBackup = actionsOn<StoredBackup>()({
  label: "Restore",
  icon: History,
  need: "edit",
  title: ({ name }) => `Restore a backup of ${name}`,
  initial: ({ name }: StoredBackup) => ({ name: `${name}-restored`, pool: "" }),
  fields: () => [
    {
      name: "name",
      label: "Name",
      required: true,
      help: "The restore overwrites nothing. It creates an instance with the same configuration, and with its own copies of the volumes.",
    },
    {
      name: "pool",
      label: "Storage pool",
      placeholder: "The original pool",
      options: optionsFrom(list("/1.0/storage-pools", {}), ({ name }) => name),
    },
  ],
  request: ({ store, id, project }, input) =>
    request("post", BACKUP_ROUTE, { name: store, backup: id, project }, input),
  command: ({ store, id }, { name, pool }) => ["backup", "restore", store, id, name, flag("storage", pool)],
  done: (_, { name }) => `Restored ${name}`,
  example,
});

export const verifyBackup = actionsOn<StoredBackup>()({
  label: "Trial restore",
  icon: FlaskConical,
  need: "cluster",
  title: ({ name }) => `Trial restore of ${name}`,
  confirm: () => ({ text: "The backup is restored to a temporary instance, which is started and then deleted." }),
  request: ({ store, id }) => request("post", "/1.0/backup-targets/{name}/verify", { name: store }, { backup: id }),
  command: ({ store, id }) => ["backup", "verify", store, id],
  done: ({ name }) => `The backup of ${name} has passed the trial restore`,
  example,
});

export const deleteBackup = actionsOn<StoredBackup>()({
  label: "Delete",
  icon: Trash2,
  need: "cluster",
  danger: true,
  title: ({ name }) => `Delete a backup of ${name}`,
  confirm: () => ({
    text: "A backup that a later one builds on cannot be deleted.",
    lost: ["This backup"],
    typed: true,
  }),
  request: ({ store, id }) => request("delete", BACKUP_ROUTE, { name: store, backup: id }),
  command: ({ store, id }) => ["backup", "delete", store, id],
  done: () => "Deleted the backup",
  example,
});

const USUAL_S3_KEYS: Record<string, string> = { "s3.endpoint": "", "s3.bucket": "", "s3.region": "" };

const backupTargetConfig = ({ driver, path, s3 }: { driver: string; path: string; s3: Record<string, string> }) =>
  withoutEmptyValues(driver === "dir" ? { path } : s3);

export const createBackupTarget = actionsOn<object>()({
  label: "Create backup target",
  icon: Plus,
  need: "cluster",
  initial: () => ({ name: "", driver: "dir", path: "", member: "", s3: USUAL_S3_KEYS }),
  confirm: (_, { name }) => ({
    text: `Backups are encrypted. First run “basalt backup key /etc/basalt/backup/${name || "NAME"}.key”, and copy that file to all members and to a safe place.`,
  }),
  fields: (_, { driver }) => [
    { name: "name", label: "Name", required: true },
    {
      name: "driver",
      label: "Kind",
      options: [
        { value: "dir", label: "Directory of a member" },
        { value: "s3", label: "S3 bucket" },
      ],
    },
    driver === "dir" && { name: "path", label: "Directory", required: true, placeholder: "/mnt/nas" },
    driver === "dir" && {
      name: "member",
      label: "Member",
      placeholder: "The one that serves this page",
      options: optionsFrom(list("/1.0/cluster/members", {}), ({ server_name }) => server_name),
    },
    driver === "s3" && {
      name: "s3",
      label: "Keys (the credentials go into /etc/basalt/backup/NAME.s3 on all members)",
      // The kind of object whose configuration keys are valid in this field.
      entity: "backup_target",
    },
  ],
  request: (_, input) =>
    request(
      "post",
      "/1.0/backup-targets",
      // The query parameter `target` names the member that has the directory.
      { target: input.driver === "dir" ? input.member : "" },
      { name: input.name, driver: input.driver, config: backupTargetConfig(input) },
    ),
  command: (_, input) => [
    "backup",
    "target",
    "create",
    input.name,
    input.driver,
    ...keyValueArgs(backupTargetConfig(input)),
    flag("target", input.driver === "dir" && input.member),
  ],
  done: (_, { name }) => `Created the backup target ${name}`,
  next: (_, { name }) => href(["protection", "targets", name]),
  example: { target: {}, input: { name: "nas", path: "/mnt/nas" } },
});

export const deleteBackupTarget = actionsOn<{ name: string }>()({
  label: "Remove",
  icon: Trash2,
  need: "cluster",
  danger: true,
  confirm: () => ({ text: "Its backups are kept, and can be used by a new target at the same place." }),
  request: ({ name }) => request("delete", "/1.0/backup-targets/{name}", { name }),
  command: ({ name }) => ["backup", "target", "delete", name],
  done: ({ name }) => `Removed ${name}`,
  next: () => "/protection?tab=targets",
  example: { target: { name: "nas" } },
});
