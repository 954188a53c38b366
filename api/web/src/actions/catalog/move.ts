// Actions that migrate or rename an instance. In an action, `command` gives the arguments of the equivalent `basalt`
// command, `done` the notification after success, and `next` the page to open afterwards. `example` is test data, in
// which `target` is the instance that is acted on. In the form's values, `target` is the migration target.
import { ArrowRightLeft, Pencil, X } from "lucide-react";
import { actionsOn, flag, href, list, optionsFrom, request, type Schema } from "../define.ts";
import { exampleRunningInstance, exampleStoppedInstance, hasGuest, type InstanceTarget } from "./instance.ts";

export interface MovableInstance extends InstanceTarget {
  /** The name of the instance's member, or "none" if the host is not clustered. */
  location: string;
}

/** The form's values. `downtime` is in seconds. `planned` is the member that the displayed plan has chosen. */
export type MoveInput = { target: string; pool: string; downtime: string; planned: string };

/** As a migration target, the default member group lets the scheduler choose. New members join this group. */
const ANY_MEMBER = "@default";

export function moveBody({ name }: MovableInstance, { pool, downtime, planned }: MoveInput): Schema<"InstanceRename"> {
  return {
    name,
    migration: true,
    pool,
    ...(planned && { planned_member: planned }),
    ...(downtime && { max_downtime_ms: Math.round(Number(downtime) * 1000) }),
  };
}

export const moveInstance = actionsOn<MovableInstance>()({
  label: "Migrate",
  icon: ArrowRightLeft,
  need: "edit",
  initial: ({ location }) => ({ target: location === "none" ? "" : ANY_MEMBER, pool: "", downtime: "", planned: "" }),
  fields: (instance) => {
    const membersRequest = list("/1.0/cluster/members", {});
    const memberOptions = optionsFrom(membersRequest, ({ server_name, status }) => ({
      value: server_name,
      label: `${server_name} (${server_name === instance.location ? "current" : status.toLowerCase()})`,
    }));
    const schedulerOption = { value: ANY_MEMBER, label: "Chosen by the scheduler" };
    return [
      instance.location !== "none" && {
        name: "target",
        label: "Target member",
        need: "inspect",
        options: {
          request: membersRequest,
          options: (data: Schema<"Member">[]) => [schedulerOption, ...memberOptions.options(data)],
        },
      },
      {
        name: "pool",
        label: "Storage pool",
        placeholder: "Unchanged",
        options: optionsFrom(list("/1.0/storage-pools", {}), ({ name }) => name),
      },
      hasGuest(instance) &&
        instance.location !== "none" && {
          name: "downtime",
          key: "max_downtime_ms",
          label: "Maximum downtime in seconds",
          type: "number",
          placeholder: "No limit",
          help: "The instance stays on its member if the estimate is higher.",
        },
    ];
  },
  request: (instance, input) => {
    const { name, project } = instance;
    return request("post", "/1.0/instances/{name}", { name, project, target: input.target }, moveBody(instance, input));
  },
  command: ({ name }, { target, pool, downtime }) => [
    "move",
    name,
    flag("target", target),
    flag("storage", pool),
    flag("max-downtime", downtime && `${downtime}s`),
  ],
  done: ({ name }) => `Migrated ${name}`,
  example: { target: { ...exampleRunningInstance, location: "node1" }, input: { target: "node2", downtime: "2" } },
});

export const cancelMove = actionsOn<{ name: string; project: string }>()({
  label: "Cancel migration",
  icon: X,
  need: "edit",
  confirm: () => ({ text: "The instance stays on the source, and the data on the target is removed." }),
  request: ({ name, project }) => request("delete", "/1.0/migrations/{name}", { name, project }),
  command: ({ name }) => ["migration", "cancel", name],
  done: ({ name }) => `Cancelled the migration of ${name}`,
  example: { target: exampleRunningInstance },
});

export const renameInstance = actionsOn<InstanceTarget>()({
  label: "Rename",
  icon: Pencil,
  need: "edit",
  blocked: (instance) => hasGuest(instance) && "Stop the instance first",
  initial: ({ name }: InstanceTarget) => ({ name }),
  fields: () => [{ name: "name", label: "New name", required: true }],
  request: ({ name, project }, input) => request("post", "/1.0/instances/{name}", { name, project }, input),
  command: ({ name }, input) => ["move", name, input.name],
  done: (_, { name }) => `Renamed the instance to ${name}`,
  next: ({ project }, { name }) => href(["instances", name], { project }),
  example: { target: exampleStoppedInstance, input: { name: "web2" } },
});
