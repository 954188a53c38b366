import { ArrowRightLeft, Pencil, X } from "lucide-react";
import { actionsOn, flag, href, list, optionsFrom, request, type Schema } from "../define.ts";
import { hasGuest, type InstanceTarget, running, stopped } from "./instance.ts";

export interface Movable extends InstanceTarget {
  location: string;
}

/** `planned` is the member that the plan in the dialog has named. */
export type MoveInput = { target: string; pool: string; downtime: string; planned: string };

/** The group that members join when they are added. */
const ANY = "@default";

export function moveBody({ name }: Movable, { pool, downtime, planned }: MoveInput): Schema<"InstanceRename"> {
  return {
    name,
    migration: true,
    pool,
    ...(planned && { planned_member: planned }),
    ...(downtime && { max_downtime_ms: Math.round(Number(downtime) * 1000) }),
  };
}

export const moveInstance = actionsOn<Movable>()({
  label: "Migrate",
  icon: ArrowRightLeft,
  need: "edit",
  initial: ({ location }) => ({ target: location === "none" ? "" : ANY, pool: "", downtime: "", planned: "" }),
  fields: (instance) => {
    const members = list("/1.0/cluster/members", {});
    const others = optionsFrom(members, ({ server_name, status }) => ({
      value: server_name,
      label: `${server_name} (${server_name === instance.location ? "current" : status.toLowerCase()})`,
    }));
    const any = { value: ANY, label: "Chosen by the scheduler" };
    return [
      instance.location !== "none" && {
        name: "target",
        label: "Target member",
        need: "inspect",
        options: { request: members, options: (data: Schema<"Member">[]) => [any, ...others.options(data)] },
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
  example: { target: { ...running, location: "node1" }, input: { target: "node2", downtime: "2" } },
});

export const cancelMove = actionsOn<{ name: string; project: string }>()({
  label: "Cancel migration",
  icon: X,
  need: "edit",
  confirm: () => ({ text: "The instance stays on the source, and the data on the target is removed." }),
  request: ({ name, project }) => request("delete", "/1.0/migrations/{name}", { name, project }),
  command: ({ name }) => ["migration", "cancel", name],
  done: ({ name }) => `Cancelled the migration of ${name}`,
  example: { target: running },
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
  example: { target: stopped, input: { name: "web2" } },
});
