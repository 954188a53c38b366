// Actions that change the power state of an instance, take a snapshot, or delete the instance.
//
// In each action, `need` is the required permission, `applies` says whether the action is shown, `command` returns the
// equivalent `basalt` arguments (`false` entries are omitted), `done` is the notification after success, and `example`
// is the input of a test. In a confirmation, `lost` lists the data that is destroyed, and `typed` makes the user type
// the instance's name.
import { Camera, OctagonX, Pause, Play, Power, RotateCw, Trash2 } from "lucide-react";
import { actionsOn, flag, request, type Schema } from "../define.ts";

/** The fields that these actions need. The API's instance object and the list's `InstanceRow` both have them. */
export interface InstanceTarget {
  name: string;
  project: string;
  status: string;
  type: string;
  ephemeral: boolean;
  /** The number of snapshots, or their list. */
  snapshots?: number | readonly unknown[] | null;
}

const action = actionsOn<InstanceTarget>();
export const exampleRunningInstance = {
  name: "web1",
  project: "default",
  status: "Running",
  type: "container",
  ephemeral: false,
};
export const exampleStoppedInstance = { ...exampleRunningInstance, status: "Stopped" };

export const hasGuest = ({ status }: InstanceTarget) => status === "Running" || status === "Frozen";
const isRunningVm = ({ status, type }: InstanceTarget) => status === "Running" && type === "virtual-machine";

function stateRequest(
  { name, project }: InstanceTarget,
  action: Schema<"InstanceAction">,
  { force = false, stateful = false } = {},
) {
  // A negative timeout waits for the guest's shutdown without a limit.
  return request("put", "/1.0/instances/{name}/state", { name, project }, { action, timeout: -1, force, stateful });
}

function ephemeralLossWarning({ ephemeral }: InstanceTarget) {
  return ephemeral && "The instance and its disk: it is ephemeral";
}

export const startInstance = action({
  label: "Start",
  icon: Play,
  need: "power",
  applies: (instance) => !hasGuest(instance),
  // `stateful: false` would discard a VM's saved memory, and an `InstanceRow` does not tell whether the VM has any.
  request: (instance) => stateRequest(instance, "start", { stateful: instance.type === "virtual-machine" }),
  command: ({ name }) => ["start", name],
  done: ({ name }) => `Started ${name}`,
  example: { target: exampleStoppedInstance },
});

export const stopInstance = action({
  label: "Stop",
  icon: Power,
  need: "power",
  applies: hasGuest,
  confirm: (instance) => ({
    text: "The guest is asked to shut down. If it does not react, use “Force stop”.",
    lost: [ephemeralLossWarning(instance)],
  }),
  request: (instance) => stateRequest(instance, "stop"),
  command: ({ name }) => ["stop", name],
  done: ({ name }) => `Stopped ${name}`,
  example: { target: exampleRunningInstance },
});

export const restartInstance = action({
  label: "Restart",
  icon: RotateCw,
  need: "power",
  applies: hasGuest,
  initial: () => ({ force: false }),
  fields: () => [
    {
      name: "force",
      label: "Force",
      help: "Ends the guest at once, without a shutdown. Data that it has not written is lost.",
    },
  ],
  request: (instance, { force }) => stateRequest(instance, "restart", { force }),
  command: ({ name }, { force }) => ["restart", name, flag("force", force)],
  done: ({ name }) => `Restarted ${name}`,
  example: { target: exampleRunningInstance, input: { force: true } },
});

export const pauseInstance = action({
  label: "Pause",
  icon: Pause,
  need: "power",
  applies: ({ status }) => status === "Running",
  request: (instance) => stateRequest(instance, "freeze"),
  command: ({ name }) => ["pause", name],
  done: ({ name }) => `Paused ${name}`,
  example: { target: exampleRunningInstance },
});

export const resumeInstance = action({
  label: "Resume",
  icon: Play,
  need: "power",
  applies: ({ status }) => status === "Frozen",
  request: (instance) => stateRequest(instance, "unfreeze"),
  command: ({ name }) => ["resume", name],
  done: ({ name }) => `Resumed ${name}`,
  example: { target: { ...exampleRunningInstance, status: "Frozen" } },
});

export const killInstance = action({
  label: "Force stop",
  icon: OctagonX,
  need: "power",
  danger: true,
  applies: ({ status }) => status !== "Stopped",
  confirm: (instance) => ({
    text: "The guest ends at once, as in a power failure.",
    lost: ["Data that the guest has not written to its disk", ephemeralLossWarning(instance)],
  }),
  request: (instance) => stateRequest(instance, "stop", { force: true }),
  command: ({ name }) => ["stop", name, "--force"],
  done: ({ name }) => `Stopped ${name}`,
  example: { target: exampleRunningInstance },
});

export const snapshotInstance = action({
  label: "Take snapshot",
  icon: Camera,
  need: "protect",
  title: ({ name }) => `Take a snapshot of ${name}`,
  initial: () => ({ name: "", stateful: false, with_volumes: false }),
  fields: (instance, input) => [
    {
      name: "name",
      label: "Name",
      placeholder: "Automatic",
      help: "By default, it follows snapshots.pattern: snap0, snap1 and so on.",
    },
    isRunningVm(instance) &&
      !input.with_volumes && {
        name: "stateful",
        label: "Include the memory",
        help: "A restore then resumes the running guest.",
      },
    !input.stateful && {
      name: "with_volumes",
      label: "Include attached volumes",
      help: "Each gets a snapshot of the same name, at the same moment.",
    },
  ],
  request: ({ name, project }, { with_volumes, ...input }) =>
    request(
      "post",
      "/1.0/instances/{name}/snapshots",
      { name, project },
      { ...input, ...(with_volumes && { with_volumes }) },
    ),
  command: ({ name }, input) => [
    "snapshot",
    "create",
    name,
    input.name || false,
    flag("stateful", input.stateful),
    flag("with-volumes", input.with_volumes),
  ],
  done: ({ name }) => `Took a snapshot of ${name}`,
  example: { target: exampleRunningInstance, input: { name: "before-upgrade" } },
});

export const deleteInstance = action({
  label: "Delete",
  icon: Trash2,
  need: "edit",
  danger: true,
  blocked: (instance) => hasGuest(instance) && "Stop the instance first",
  confirm: ({ snapshots }) => ({
    text: "Attached volumes and the backups on backup targets are kept.",
    lost: ["The root disk and the configuration", snapshots !== 0 && "All snapshots", "Any standby copies"],
    typed: true,
  }),
  request: ({ name, project }) => request("delete", "/1.0/instances/{name}", { name, project }),
  command: ({ name }) => ["delete", name],
  done: ({ name }) => `Deleted ${name}`,
  example: { target: exampleStoppedInstance },
});

export const powerActions = [startInstance, resumeInstance, stopInstance, restartInstance, pauseInstance, killInstance];
