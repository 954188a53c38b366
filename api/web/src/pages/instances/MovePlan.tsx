// The preview in the dialog that migrates an instance.
import { useEffect } from "react";
import type { PreviewProps } from "../../actions";
import { type MovableInstance, type MoveInput, moveBody } from "../../actions/catalog/move";
import { request, type Schema, useRequest } from "../../api";
import { bytes, capitalize, Facts, Loaded, messageOf, Notice, Panel, Text } from "../../ui";

type Plan = Schema<"MigrationPlan">;

/** Descriptions of what happens to the guest, by the plan's `guest` value. */
const GUEST_EFFECTS: Record<string, string> = {
  runs: "Keeps running (live migration)",
  restarts: "Runs during the copy, then restarts on the target",
  stops: "Must be stopped first",
  down: "Is not running",
};

function downtimeOf({ guest, downtime_ms: ms }: Plan): string {
  if (guest === "down") return "None";
  if (typeof ms !== "number")
    return `${guest === "runs" ? "A pause while the last changed memory is copied" : "One shutdown and start"}; not measured yet for this instance`;
  return `About ${ms < 1000 ? `${ms} ms` : `${(ms / 1000).toFixed(1)} s`}${guest === "restarts" ? ", plus the boot" : ""}`;
}

function sizeOf({ size, size_is_fallback }: Plan): string {
  if (typeof size !== "number") return "";
  return size_is_fallback ? `At least ${bytes(size)} (root disk only)` : `About ${bytes(size)}`;
}

/**
 * Shows what the migration would do. The dialog cannot be submitted until the plan is displayed. `input` holds the
 * form's values, in which `target` is the migration target. `onBlock` tells the dialog why it cannot be submitted.
 * `onPlan` gives it the member that the plan has chosen, and a function that reads the plan again after a failure.
 */
export function MovePlan({ target: instance, input, onBlock, onPlan }: PreviewProps<MovableInstance, MoveInput>) {
  const params = { name: instance.name, project: instance.project, target: input.target };
  const enabled = Boolean(input.target || input.pool);
  const query = useRequest(request("post", "/1.0/instances/{name}/plan", params, moveBody(instance, input)), {
    enabled,
    // Do not repeat the request periodically.
    every: false,
  });
  const { data: plan, error } = query;
  const wouldNotMove = plan && (plan.guest === "stops" || (!plan.to && !input.pool));
  const noPlanReason = error ? messageOf(error) : enabled ? "The plan is being computed" : "Choose a storage pool";
  const blockedReason = plan
    ? wouldNotMove
      ? (plan.obstacles?.[0] ?? "The instance would not move")
      : undefined
    : noPlanReason;
  useEffect(() => onBlock(blockedReason), [onBlock, blockedReason]);
  // A target that starts with `@` is a member group, from which the plan has chosen one member.
  const plannedMember = input.target.startsWith("@") ? (plan?.to ?? "") : "";
  const { refetch } = query;
  useEffect(() => onPlan({ input: { planned: plannedMember }, renew: refetch }), [onPlan, plannedMember, refetch]);
  if (!enabled) return null;
  return (
    <Panel title="Plan">
      <Loaded query={query}>
        {(plan) => (
          <>
            <Facts
              items={[
                ["Member", plan.to ? `${plan.from} → ${plan.to}` : `Stays on ${plan.from}`],
                plan.reason && ["Reason", capitalize(plan.reason)],
                ["Guest", GUEST_EFFECTS[plan.guest] ?? plan.guest],
                !wouldNotMove && ["Expected downtime", downtimeOf(plan)],
                !wouldNotMove && ["Data to send", sizeOf(plan)],
              ]}
            />
            {plan.obstacles?.map((obstacle) => (
              <Notice key={obstacle} tone="warning">
                <Text>{capitalize(obstacle)}</Text>
              </Notice>
            ))}
          </>
        )}
      </Loaded>
    </Panel>
  );
}
