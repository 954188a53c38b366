// Links, labels and the action list that the instance pages share.
import { Box, Monitor, Zap } from "lucide-react";
import { type OfferedAction, withPreview } from "../../actions";
import { deleteInstance, powerActions, snapshotInstance } from "../../actions/catalog/instance";
import { copyInstance, exportInstance, publishInstance, reinstallInstance } from "../../actions/catalog/instance-data";
import { moveInstance, renameInstance } from "../../actions/catalog/move";
import { protectInstance } from "../../actions/catalog/protection";
import type { InstanceRow } from "../../api";
import { capitalize, href, Status, type Tone } from "../../ui";
import { MovePlan } from "./MovePlan";

/** The actions on an instance, for its menu and for the command palette. */
export const instanceActions: OfferedAction<InstanceRow>[] = [
  ...powerActions,
  snapshotInstance,
  withPreview(moveInstance, MovePlan),
  protectInstance,
  copyInstance,
  renameInstance,
  exportInstance,
  publishInstance,
  reinstallInstance,
  deleteInstance,
];

export function instanceHref({ name, project }: { name: string; project: string }, tab?: string): string {
  return href(["instances", name], { project, tab });
}

export function kindOf({ type, microvm }: { type: string; microvm?: boolean }) {
  if (type === "container") return { label: "Container", icon: Box };
  return microvm ? { label: "MicroVM", icon: Zap } : { label: "VM", icon: Monitor };
}

/** The color in which each status is shown. */
const TONES: Record<string, Tone> = { Running: "good", Frozen: "info", Error: "bad", Unknown: "warning" };

/** Returns the activity in progress, such as "Moving", or else the status. */
export function statusOf({ status, activity }: Pick<InstanceRow, "status" | "activity">): string {
  return capitalize(activity) || status;
}

export function InstanceStatus({ instance }: { instance: InstanceRow }) {
  const { status, activity, error } = instance;
  const tone = activity ? "busy" : (TONES[status] ?? (error ? "warning" : "neutral"));
  return (
    <Status tone={tone} title={error}>
      {statusOf(instance)}
    </Status>
  );
}
