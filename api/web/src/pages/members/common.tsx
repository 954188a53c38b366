import { useEffect } from "react";
import { type Offer, type PreviewProps, withPreview } from "../../actions";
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

const MOVES: Record<string, string> = {
  runs: "Live migration",
  restarts: "Restarts",
  stops: "Is stopped",
  down: "Is moved",
};

function fateOf({ to, guest }: Plan, fencing: boolean): string {
  if (fencing) return to ? (guest === "down" ? "Stays stopped" : "Starts") : "Stays down";
  return to ? (MOVES[guest] ?? guest) : guest === "stops" ? "Is stopped" : "Stays";
}

interface PlansProps extends Pick<PreviewProps<unknown>, "onBlock" | "onPlan"> {
  source: ApiRequest<Plan[]>;
  fencing?: boolean;
  /** Without instances in the plan, the action would do nothing. */
  needsInstances?: boolean;
}

/** What would happen to each instance. The dialog cannot be submitted before it is shown, and sends it as the input `plan`. */
function Plans({ source, fencing = false, needsInstances = false, onBlock, onPlan }: PlansProps) {
  const query = useRequest(source, { every: false });
  const { data, refetch } = query;
  const blocked = data
    ? needsInstances && data.length === 0
      ? "There is nothing to move"
      : undefined
    : "The plan is not known yet";
  useEffect(() => onBlock(blocked), [onBlock, blocked]);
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
          { title: "Guest", value: (row) => fateOf(row, fencing), width: 110 },
          { title: "Target", value: (row) => row.to, width: 80 },
          !fencing && {
            title: "Downtime",
            cell: (row) => row.downtime_ms && duration(row.downtime_ms / 1000),
            width: 84,
            align: "end",
            optional: 2,
          },
          !fencing && {
            title: "Data",
            cell: (row) => row.size && bytes(row.size),
            width: 84,
            align: "end",
            optional: 3,
          },
          {
            title: "Why",
            value: (row) => row.obstacles?.join("; ") || row.reason,
            wrap: true,
            grow: 1,
            width: 140,
            optional: 1,
          },
        ]}
        empty={<Empty title="No instance would be changed" />}
      />
    </Panel>
  );
}

const planOf = ({ name }: MemberTarget, action: string, mode = "") =>
  request("post", "/1.0/cluster/members/{name}/plan", { name }, { action, mode });
const wide = <T,>(offer: Offer<T>): Offer<T> => ({ ...offer, wide: true });

export const evacuateWithPlan = wide(
  withPreview(evacuateMember, ({ target, input, ...report }) => (
    <Plans source={planOf(target, "evacuate", input.mode)} {...report} />
  )),
);
export const restoreWithPlan = wide(
  withPreview(restoreMember, ({ target, ...report }) => <Plans source={planOf(target, "restore")} {...report} />),
);
export const fenceWithPlan = wide(
  withPreview(fenceMember, ({ target, ...report }) => <Plans fencing source={planOf(target, "fence")} {...report} />),
);
export const rebalanceWithPlan = wide(
  withPreview(rebalance, ({ onBlock, onPlan }) => (
    <Plans needsInstances source={request("get", "/1.0/cluster/rebalance", {})} {...{ onBlock, onPlan }} />
  )),
);

export const memberActions: Offer<MemberTarget>[] = [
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
