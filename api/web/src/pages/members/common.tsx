// The member actions with previews of their migration plans, and the status of a member.
import { useEffect } from "react";
import { type OfferedAction, type PreviewProps, withPreview } from "../../actions";
import {
  evacuateMember,
  fenceMember,
  type MemberTarget,
  rebalance,
  removeMember,
  renameMember,
  restoreMember,
} from "../../actions/catalog/member";
import { type ApiRequest, request, type Schema, useRequest } from "../../api";
import { bytes, duration, Empty, Panel, Status, Table, type Tone } from "../../ui";

type Plan = Schema<"MigrationPlan">;

/**
 * Descriptions of what happens to an instance that has a target member, by the plan's `guest` value. `down` means that
 * the guest is not running.
 */
const GUEST_EFFECTS: Record<string, string> = {
  runs: "Live migration",
  restarts: "Restarts",
  stops: "Is stopped",
  down: "Is moved",
};

/** Describes what happens to a guest. `to` is the target member, and is empty if the instance does not move. */
function guestEffectOf({ to, guest }: Plan, fencing: boolean): string {
  if (fencing) return to ? (guest === "down" ? "Stays stopped" : "Starts") : "Stays down";
  return to ? (GUEST_EFFECTS[guest] ?? guest) : guest === "stops" ? "Is stopped" : "Stays";
}

interface PlanTableProps extends Pick<PreviewProps<unknown>, "onBlock" | "onPlan"> {
  source: ApiRequest<Plan[]>;
  /** Whether the plan is for fencing a member, which fails its instances over instead of migrating them. */
  fencing?: boolean;
  /** Blocks the action if the plan is empty, because the action would then do nothing. */
  needsInstances?: boolean;
}

/**
 * Shows what would happen to each instance. `onBlock` gives the enclosing dialog the reason why it cannot be submitted,
 * such as that the plan is not displayed yet. `onPlan` gives it the plan, which it sends as the input `plan`, and the
 * function `renew`, which reads the plan again after the action has failed.
 */
function PlanTable({ source, fencing = false, needsInstances = false, onBlock, onPlan }: PlanTableProps) {
  // The plan is not polled, so that it does not change while the user reviews it.
  const query = useRequest(source, { every: false });
  const { data, refetch } = query;
  const blockedReason = data
    ? needsInstances && data.length === 0
      ? "There is nothing to move"
      : undefined
    : "The plan is not known yet";
  useEffect(() => onBlock(blockedReason), [onBlock, blockedReason]);
  useEffect(() => onPlan({ input: { plan: JSON.stringify(data ?? []) }, renew: refetch }), [onPlan, data, refetch]);
  return (
    <Panel flush title="Plan">
      <Table
        id="plan"
        label="planned changes"
        rows={query}
        rowKey={(row) => `${row.project}/${row.instance}`}
        columns={[
          {
            title: "Instance",
            value: (row) => (row.project === "default" ? row.instance : `${row.project}/${row.instance}`),
            width: 100,
          },
          { title: "Guest", value: (row) => guestEffectOf(row, fencing), width: 110 },
          { title: "Target", value: (row) => row.to, width: 80 },
          !fencing && {
            title: "Downtime",
            cell: (row) => row.downtime_ms && duration(row.downtime_ms / 1000),
            width: 84,
            align: "end",
            hideRank: 2,
          },
          !fencing && {
            title: "Data",
            cell: (row) => row.size && bytes(row.size),
            width: 84,
            align: "end",
            hideRank: 3,
          },
          {
            title: "Why",
            value: (row) => row.obstacles?.join("; ") || row.reason,
            wrap: true,
            grow: 1,
            width: 140,
            hideRank: 1,
          },
        ]}
        empty={<Empty title="No instance would be changed" />}
      />
    </Panel>
  );
}

const planRequest = ({ name }: MemberTarget, action: string, mode = "") =>
  request("post", "/1.0/cluster/members/{name}/plan", { name }, { action, mode });
const withWideDialog = <T,>(action: OfferedAction<T>): OfferedAction<T> => ({ ...action, wide: true });

export const evacuateWithPlan = withWideDialog(
  withPreview(evacuateMember, ({ target, input, ...callbacks }) => (
    <PlanTable source={planRequest(target, "evacuate", input.mode)} {...callbacks} />
  )),
);
export const restoreWithPlan = withWideDialog(
  withPreview(restoreMember, ({ target, ...callbacks }) => (
    <PlanTable source={planRequest(target, "restore")} {...callbacks} />
  )),
);
export const fenceWithPlan = withWideDialog(
  withPreview(fenceMember, ({ target, ...callbacks }) => (
    <PlanTable fencing source={planRequest(target, "fence")} {...callbacks} />
  )),
);
export const rebalanceWithPlan = withWideDialog(
  withPreview(rebalance, ({ onBlock, onPlan }) => (
    <PlanTable needsInstances source={request("get", "/1.0/cluster/rebalance", {})} {...{ onBlock, onPlan }} />
  )),
);

export const memberActions: OfferedAction<MemberTarget>[] = [
  evacuateWithPlan,
  restoreWithPlan,
  renameMember,
  fenceWithPlan,
  removeMember,
];

const TONES: Record<string, Tone> = { Online: "good", Offline: "bad", Evacuated: "info" };

export function MemberStatus({ member: { status, message } }: { member: Schema<"Member"> }) {
  return (
    <Status tone={TONES[status] ?? "warning"} title={message}>
      {status}
    </Status>
  );
}
