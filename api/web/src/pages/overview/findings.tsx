// Computes the findings on the Overview page. A finding describes a problem that needs attention, and offers a remedy.
// Each problem gets only one finding, even if it has several symptoms. A verdict is the server's rating of a protection
// (failover or backups), or of a backup target.
import type { ReactNode } from "react";
import { ActionButton } from "../../actions";
import { acknowledgeWarning } from "../../actions/catalog/warning";
import type { InstanceRow, Schema, useConnection } from "../../api";
import { Button, bytes, capitalize, count, href, MANUAL_DIRECTORY, percent } from "../../ui";
import { instanceHref } from "../instances/common";
// These actions first show a plan: the member on which each instance will run.
import { fenceWithPlan, restoreWithPlan } from "../members/common";
import type { MemberRow } from "../members/members";

export interface Finding {
  key: string;
  tone: "bad" | "warning" | "info";
  title: string;
  text: string;
  remedy: ReactNode;
}

/** The data from which the findings are computed. */
export interface Situation {
  members: MemberRow[];
  instances: InstanceRow[];
  warnings: Schema<"Warning">[];
  targets: Schema<"BackupTarget">[];
  connection: ReturnType<typeof useConnection>["state"];
}

const FULL_DISK_RATIO = 0.85;
/** If more instances than this have the same problem, they are combined into one finding. */
const MAX_LISTED_NAMES = 3;

const linkButton = (to: string, label: string) => (
  <Button compact to={to}>
    {label}
  </Button>
);

function namesOf(rows: { name: string }[]): string {
  const listedNames = rows.slice(0, MAX_LISTED_NAMES).map(({ name }) => name);
  return (
    listedNames.join(", ") +
    (rows.length > MAX_LISTED_NAMES ? ` and ${count(rows.length - MAX_LISTED_NAMES)} more` : "")
  );
}

const isOffline = ({ status }: MemberRow) => status === "Offline";

function lostMemberFinding(member: MemberRow, { members, instances }: Situation): Finding {
  const { name, fenced } = member;
  const failedOverInstances = instances.filter(({ taken_over_from }) => taken_over_from === name);
  const unavailableInstances = member.instances;
  const shouldOfferFence =
    !fenced && unavailableInstances.some(({ protection }) => protection.failover.level !== "off");
  const sentences = [
    failedOverInstances.length > 0 && `Other members have taken over ${namesOf(failedOverInstances)}.`,
    unavailableInstances.length > 0
      ? `Unavailable until it returns: ${namesOf(unavailableInstances)}.`
      : "No instance is left on it.",
    !survivesAnotherLoss(members) && "The loss of one more voter would stop all changes.",
    shouldOfferFence
      ? "Start the host again, or power it off and fence it to start the standby copies."
      : "Start the host again, or remove the member if it will not return.",
  ];
  return {
    key: name,
    tone: unavailableInstances.length > 0 ? "bad" : "warning",
    title: `${name} is offline${fenced ? " and fenced" : ""}`,
    text: sentences.filter(Boolean).join(" "),
    remedy: shouldOfferFence ? (
      <ActionButton compact action={fenceWithPlan} target={member} />
    ) : (
      linkButton(href(["members", name]), "Show member")
    ),
  };
}

/** Pools on the same disk fill up together, so they share one finding. */
function fullDiskFindings({ name, state }: MemberRow): Finding[] {
  const pools = Object.entries(state?.storage_pools ?? {});
  const fullPools = pools.filter(([, { space }]) => space.total > 0 && space.used / space.total >= FULL_DISK_RATIO);
  const disks = new Map(fullPools.map(([pool, { disk, space }]) => [disk || `${name}/${pool}`, { pool, space }]));
  return [...disks].map(([key, { pool, space }]) => {
    const names = fullPools
      .filter(([poolName, { disk }]) => poolName === pool || disk === key)
      .map(([poolName]) => poolName);
    return {
      key,
      tone: "warning",
      title: `The disk of pool ${names.join(" and ")} on ${name} is ${percent(space.used / space.total)} full`,
      text: `${bytes(space.total - space.used)} are free. Delete snapshots or images, migrate instances, or enlarge the pool.`,
      remedy: linkButton(href(["storage", pool]), "Show pool"),
    };
  });
}

function memberFindings(member: MemberRow, situation: Situation): Finding[] {
  const { name, status } = member;
  if (isOffline(member)) return [lostMemberFinding(member, situation)];
  const findings = fullDiskFindings(member);
  // A member is silent if the last request for its state has failed.
  if (member.silent) {
    const text = "It counts as offline if it stays silent. On its host, run systemctl status basaltd.";
    const remedy = linkButton(href(["members", name]), "Show member");
    findings.push({ key: `${name}/silent`, tone: "warning", title: `${name} does not answer`, text, remedy });
  }
  if (status !== "Evacuated") return findings;
  const remedy = <ActionButton compact action={restoreWithPlan} target={member} />;
  return [
    ...findings,
    {
      key: name,
      tone: "info",
      title: `${name} is evacuated`,
      text: "Restore it when the maintenance is over.",
      remedy,
    },
  ];
}

function survivesAnotherLoss(members: MemberRow[]): boolean {
  const voters = members.filter(({ database: isVoter }) => isVoter);
  return 2 * (voters.filter((voter) => !isOffline(voter)).length - 1) > voters.length;
}

function fewVotersFindings(members: MemberRow[]): Finding[] {
  if (members.length < 2 || survivesAnotherLoss(members) || members.some(isOffline)) return [];
  const title = "The loss of one voter would stop all changes";
  const text = "Three members tolerate the loss of one.";
  return [{ key: "quorum", tone: "info", title, text, remedy: linkButton("/members", "Show members") }];
}

/** Without quorum, the data that the console receives may be out of date, so this is the only finding shown. */
function lostQuorumFinding({ members, instances }: Situation): Finding {
  const silentMembers = members.filter(({ silent }) => silent);
  const stoppedInstances = instances.filter(({ status, error }) => status === "Stopped" && error);
  const unknownInstances = instances.filter(({ status }) => status === "Unknown");
  const sentences = [
    silentMembers.length > 0 && `No answer from ${silentMembers.map(({ name }) => name).join(", ")}.`,
    stoppedInstances.length > 0 && `Stopped: ${namesOf(stoppedInstances)}.`,
    unknownInstances.length > 0 && `State unknown: ${namesOf(unknownInstances)}.`,
    `Nothing can be changed, started or taken over until a majority of the voters is back: start their hosts, and check the network between them. If they are lost for good, see ${MANUAL_DIRECTORY}/state.md.`,
  ];
  const text = sentences.filter(Boolean).join(" ");
  return {
    key: "quorum",
    tone: "bad",
    title: "The cluster has no quorum",
    text,
    remedy: linkButton("/members", "Show members"),
  };
}

function instanceFindings({ members, instances }: Situation): Finding[] {
  const offlineNames = members.filter(isOffline).map(({ name }) => name);
  const failureText = (verdict: Schema<"Verdict">) =>
    verdict.level === "bad" && `${verdict.summary}: ${verdict.reason}`;
  const problemKinds = [
    {
      problem: "an error",
      reasonOf: (row: InstanceRow) => row.error,
      tab: "",
      listPath: "/instances?all=1&state=failing",
    },
    {
      problem: "no good backup",
      reasonOf: (row: InstanceRow) => row.backup?.error || failureText(row.protection.backup),
      tab: "backups",
      listPath: "/protection?all=1",
    },
    {
      problem: "no failover",
      // Skipped while a member is offline: that member has its own finding, and affects many instances at once.
      reasonOf: (row: InstanceRow) => offlineNames.length === 0 && failureText(row.protection.failover),
      tab: "",
      listPath: "/protection?all=1",
    },
  ];
  return problemKinds.flatMap(({ problem, reasonOf, tab, listPath }): Finding[] => {
    const rows = instances.filter((row) => !offlineNames.includes(row.location) && reasonOf(row));
    if (rows.length > MAX_LISTED_NAMES) {
      const title = `${count(rows.length)} instances have ${problem}`;
      return [
        { key: problem, tone: "bad", title, text: `${namesOf(rows)}.`, remedy: linkButton(listPath, "Show instances") },
      ];
    }
    return rows.map((row) => ({
      key: `${problem}/${row.id}`,
      tone: "bad",
      title: `${row.name} has ${problem}`,
      text: capitalize(reasonOf(row) || ""),
      remedy: linkButton(instanceHref(row, tab), "Show instance"),
    }));
  });
}

/** Reports problems of backup targets that no other finding covers, such as damage to older backups. */
function backupTargetFindings({ targets, instances, members }: Situation): Finding[] {
  const isCovered = ({ name, location }: Schema<"BackupTarget">) =>
    members.some((member) => member.name === location && isOffline(member)) ||
    instances.some(({ backup, protection }) => backup?.target === name && protection.backup.level === "bad");
  return targets
    .filter((target) => target.verdict.level === "bad" && !isCovered(target))
    .map(({ name, verdict }) => ({
      key: `target/${name}`,
      tone: "bad",
      title: `Backup target ${name}: ${verdict.summary.toLowerCase()}`,
      text: capitalize(verdict.reason),
      remedy: linkButton(href(["protection", "targets", name]), "Show target"),
    }));
}

/** Whether another finding already reports the cause of this warning. */
function isCoveredByFinding(
  { type, location, project, entity_url }: Schema<"Warning">,
  { members, instances }: Situation,
): boolean {
  const offlineMembers = members.filter(isOffline);
  const path = entity_url.split("?")[0];
  const row = instances.find(
    (instance) => `/1.0/instances/${instance.name}` === path && instance.project === (project || "default"),
  );
  if (offlineMembers.some(({ name }) => name === location)) return true;
  switch (type) {
    case "Too few voting cluster members":
    case "Too few copies of an image":
      return offlineMembers.length > 0;
    case "Standby copy missing or too old":
      return offlineMembers.length > 0
        ? offlineMembers.some(({ name }) => name === row?.location || row?.standbys.includes(name))
        : row?.protection.failover.level === "bad";
    case "Instance failure":
      return Boolean(row?.error);
    case "Backup failure":
      return Boolean(row?.backup?.error);
    case "Backup cannot be restored":
      return true;
    default:
      return false;
  }
}

function warningFinding({ uuid, type, location, last_message, severity }: Schema<"Warning">): Finding {
  return {
    key: uuid,
    tone: severity === "high" ? "bad" : severity === "moderate" ? "warning" : "info",
    title: location && location !== "none" ? `${type} (${location})` : type,
    text: capitalize(last_message),
    remedy: <ActionButton compact action={acknowledgeWarning} target={{ id: uuid }} />,
  };
}

const TONE_ORDER = ["bad", "warning", "info"];

/** Returns all findings, the most urgent first. */
export function findingsOf(situation: Situation): Finding[] {
  const { members, warnings, connection } = situation;
  if (connection === "no-quorum") return [lostQuorumFinding(situation)];
  const outdatedDataFinding: Finding = {
    key: "connection",
    tone: "warning",
    title: "The state of the cluster is unknown",
    text: "This page shows what was known when the contact was lost. If that lasts, open the address of another member.",
    remedy: undefined,
  };
  const findings = [
    ...members.flatMap((member) => memberFindings(member, situation)),
    ...fewVotersFindings(members),
    ...instanceFindings(situation),
    ...backupTargetFindings(situation),
    ...warnings
      .filter((warning) => warning.status === "new" && !isCoveredByFinding(warning, situation))
      .map(warningFinding),
  ];
  // Remove duplicates: every member reports the same finding for a shared pool.
  const distinctFindings = [...new Map(findings.map((finding) => [finding.key, finding])).values()];
  distinctFindings.sort((a, b) => TONE_ORDER.indexOf(a.tone) - TONE_ORDER.indexOf(b.tone));
  return connection === "live" ? distinctFindings : [outdatedDataFinding, ...distinctFindings];
}
