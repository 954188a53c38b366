// Actions on the snapshots of an instance.
//
// An action's target is the snapshot that it acts on. The need `protect` is the right to create and restore snapshots
// and backups. `lost` lists the data that the action destroys, `done` is the notification after success, and `next` is
// the page to open afterwards. A test uses `example` to check that `command` and `request` send the same request.
import { Copy, History, Pencil, Trash2 } from "lucide-react";
import { actionsOn, flag, href, request } from "../define.ts";

export interface SnapshotTarget {
  name: string;
  instance: string;
  project: string;
  /** Whether the snapshot includes the guest's saved memory. */
  stateful: boolean;
  /** Whether the instance has storage volumes attached. */
  hasVolumes: boolean;
}

const action = actionsOn<SnapshotTarget>();
const exampleSnapshot = { name: "snap0", instance: "web1", project: "default", stateful: false, hasVolumes: false };
const SNAPSHOT_ROUTE = "/1.0/instances/{name}/snapshots/{snapshot}";
const params = ({ name, instance, project }: SnapshotTarget) => ({ name: instance, snapshot: name, project });

export const restoreSnapshot = action({
  label: "Restore",
  icon: History,
  need: "protect",
  danger: true,
  title: ({ name, instance }) => `Restore ${instance} from ${name}`,
  initial: ({ stateful }) => ({ stateful }),
  fields: ({ stateful }) => [stateful && { name: "stateful", label: "Resume the guest from the saved memory" }],
  confirm: ({ hasVolumes }) => ({
    text: `A running instance is restarted.${
      hasVolumes ? " Attached volumes are not restored: to restore them too, run the command with --with-volumes." : ""
    }`,
    lost: ["All changes to the root disk and the configuration since the snapshot"],
  }),
  request: ({ name, instance, project }, { stateful }) =>
    request("put", "/1.0/instances/{name}", { name: instance, project }, { restore: name, stateful }),
  command: ({ name, instance }, { stateful }) => ["snapshot", "restore", instance, name, flag("stateful", stateful)],
  done: ({ name, instance }) => `Restored ${instance} from ${name}`,
  example: { target: exampleSnapshot },
});

export const copySnapshot = action({
  label: "Create instance",
  icon: Copy,
  need: "edit",
  title: ({ name }) => `Create an instance from ${name}`,
  initial: ({ instance }: SnapshotTarget) => ({ name: `${instance}-copy` }),
  fields: () => [{ name: "name", label: "Name", required: true }],
  request: ({ name, instance, project }, input) =>
    request(
      "post",
      "/1.0/instances",
      { project },
      { name: input.name, source: { type: "copy", source: `${instance}/${name}`, project } },
    ),
  command: ({ name, instance }, input) => ["copy", `${instance}/${name}`, input.name],
  done: (_, { name }) => `Created ${name}`,
  next: ({ project }, { name }) => href(["instances", name], { project }),
  example: { target: exampleSnapshot },
});

export const renameSnapshot = action({
  label: "Rename",
  icon: Pencil,
  need: "protect",
  initial: ({ name }: SnapshotTarget) => ({ name }),
  fields: () => [{ name: "name", label: "New name", required: true }],
  request: (snapshot, input) => request("post", SNAPSHOT_ROUTE, params(snapshot), input),
  command: ({ name, instance }, input) => ["snapshot", "rename", instance, name, input.name],
  done: (_, { name }) => `Renamed the snapshot to ${name}`,
  example: { target: exampleSnapshot, input: { name: "before-upgrade" } },
});

export const deleteSnapshot = action({
  label: "Delete",
  icon: Trash2,
  need: "protect",
  danger: true,
  confirm: () => ({ text: "The instance is not changed.", lost: ["The files and configuration in the snapshot"] }),
  request: (snapshot) => request("delete", SNAPSHOT_ROUTE, params(snapshot)),
  command: ({ name, instance }) => ["snapshot", "delete", instance, name],
  done: ({ name }) => `Deleted ${name}`,
  example: { target: exampleSnapshot },
});
