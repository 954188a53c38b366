// What needs attention: one finding for each cause, with its remedy.
import type { ReactNode } from "react";
import { ActionButton } from "../../actions";
import { acknowledgeWarning } from "../../actions/catalog/warning";
import type { InstanceRow, Schema, useConnection } from "../../api";
import { Button, bytes, capitalize, count, href, MANUAL_DIRECTORY, percent } from "../../ui";
import { instanceHref } from "../instances/common";
import { fenceWithPlan, restoreWithPlan } from "../members/common";
import type { MemberRow } from "../members/members";

export interface Finding {
  key: string;
  tone: "bad" | "warning" | "info";
  title: string;
  text: string;
  remedy: ReactNode;
}

export interface Situation {
  members: MemberRow[];
  instances: InstanceRow[];
  warnings: Schema<"Warning">[];
  targets: Schema<"BackupTarget">[];
  connection: ReturnType<typeof useConnection>["state"];
}

const FULL = 0.85;
/** Beyond this many, instances with the same problem are one finding. */
const LISTED = 3;

const link = (to: string, label: string) => (
  <Button compact to={to}>
    {label}
  </Button>
);

function namesOf(rows: { name: string }[]): string {
  const listed = rows.slice(0, LISTED).map(({ name }) => name);
  return listed.join(", ") + (rows.length > LISTED ? ` and ${count(rows.length - LISTED)} more` : "");
}

const isOffline = ({ status }: MemberRow) => status === "Offline";

function ofLostMember(member: MemberRow, { members, instances }: Situation): Finding {
  const { name, fenced } = member;
  const takenOver = instances.filter(({ taken_over_from }) => taken_over_from === name);
  const down = member.instances;
  const mayBeFenced = !fenced && down.some(({ protection }) => protection.failover.level !== "off");
  const sentences = [
    takenOver.length > 0 && `Other members have taken over ${namesOf(takenOver)}.`,
    down.length > 0 ? `Unavailable until it returns: ${namesOf(down)}.` : "No instance is left on it.",
    !survivesAnotherLoss(members) && "The loss of one more voter would stop all changes.",
    mayBeFenced
      ? "Start the host again, or power it off and fence it to start the standby copies."
      : "Start the host again, or remove the member if it will not return.",
  ];
  return {
    key: name,
    tone: down.length > 0 ? "bad" : "warning",
    title: `${name} is offline${fenced ? " and fenced" : ""}`,
    text: sentences.filter(Boolean).join(" "),
    remedy: mayBeFenced ? (
      <ActionButton compact action={fenceWithPlan} target={member} />
    ) : (
      link(href(["members", name]), "Show member")
    ),
  };
}

/** Pools on one disk fill up together. */
function ofFullDisks({ name, state }: MemberRow): Finding[] {
  const pools = Object.entries(state?.storage_pools ?? {});
  const full = pools.filter(([, { space }]) => space.total > 0 && space.used / space.total >= FULL);
  const disks = new Map(full.map(([pool, { disk, space }]) => [disk || `${name}/${pool}`, { pool, space }]));
  return [...disks].map(([key, { pool, space }]) => {
    const names = full.filter(([other, { disk }]) => other === pool || disk === key).map(([other]) => other);
    return {
      key,
      tone: "warning",
      title: `The disk of pool ${names.join(" and ")} on ${name} is ${percent(space.used / space.total)} full`,
      text: `${bytes(space.total - space.used)} are free. Delete snapshots or images, migrate instances, or enlarge the pool.`,
      remedy: link(href(["storage", pool]), "Show pool"),
    };
  });
}

function ofMember(member: MemberRow, situation: Situation): Finding[] {
  const { name, status } = member;
  if (isOffline(member)) return [ofLostMember(member, situation)];
  const findings = ofFullDisks(member);
  if (member.silent) {
    const text = "It counts as offline if it stays silent. On its host, run systemctl status basaltd.";
    const remedy = link(href(["members", name]), "Show member");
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
  const voters = members.filter(({ database }) => database);
  return 2 * (voters.filter((voter) => !isOffline(voter)).length - 1) > voters.length;
}

function ofFewVoters(members: MemberRow[]): Finding[] {
  if (members.length < 2 || survivesAnotherLoss(members) || members.some(isOffline)) return [];
  const title = "The loss of one voter would stop all changes";
  const text = "Three members tolerate the loss of one.";
  return [{ key: "quorum", tone: "info", title, text, remedy: link("/members", "Show members") }];
}

/** Nothing else that this member knows is current, so this is the only finding. */
function ofLostQuorum({ members, instances }: Situation): Finding {
  const missing = members.filter(({ silent }) => silent);
  const stopped = instances.filter(({ status, error }) => status === "Stopped" && error);
  const unknown = instances.filter(({ status }) => status === "Unknown");
  const sentences = [
    missing.length > 0 && `No answer from ${missing.map(({ name }) => name).join(", ")}.`,
    stopped.length > 0 && `Stopped: ${namesOf(stopped)}.`,
    unknown.length > 0 && `State unknown: ${namesOf(unknown)}.`,
    `Nothing can be changed, started or taken over until a majority of the voters is back: start their hosts, and check the network between them. If they are lost for good, see ${MANUAL_DIRECTORY}/state.md.`,
  ];
  const text = sentences.filter(Boolean).join(" ");
  return {
    key: "quorum",
    tone: "bad",
    title: "The cluster has no quorum",
    text,
    remedy: link("/members", "Show members"),
  };
}

function ofInstances({ members, instances }: Situation): Finding[] {
  const lost = members.filter(isOffline).map(({ name }) => name);
  const failing = (verdict: Schema<"Verdict">) => verdict.level === "bad" && `${verdict.summary}: ${verdict.reason}`;
  const kinds = [
    { what: "an error", why: (row: InstanceRow) => row.error, tab: "", all: "/instances?all=1&state=failing" },
    {
      what: "no good backup",
      why: (row: InstanceRow) => row.backup?.error || failing(row.protection.backup),
      tab: "backups",
      all: "/protection?all=1",
    },
    {
      what: "no failover",
      // A lost member takes that from many instances at once.
      why: (row: InstanceRow) => lost.length === 0 && failing(row.protection.failover),
      tab: "",
      all: "/protection?all=1",
    },
  ];
  return kinds.flatMap(({ what, why, tab, all }): Finding[] => {
    const rows = instances.filter((row) => !lost.includes(row.location) && why(row));
    if (rows.length > LISTED) {
      const title = `${count(rows.length)} instances have ${what}`;
      return [{ key: what, tone: "bad", title, text: `${namesOf(rows)}.`, remedy: link(all, "Show instances") }];
    }
    return rows.map((row) => ({
      key: `${what}/${row.id}`,
      tone: "bad",
      title: `${row.name} has ${what}`,
      text: capitalize(why(row) || ""),
      remedy: link(instanceHref(row, tab), "Show instance"),
    }));
  });
}

/** Damage that no instance's finding covers, such as in older backups. */
function ofTargets({ targets, instances, members }: Situation): Finding[] {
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
      remedy: link(href(["protection", "targets", name]), "Show target"),
    }));
}

/** Whether another finding has the cause of a warning. */
function isRepeated(
  { type, location, project, entity_url }: Schema<"Warning">,
  { members, instances }: Situation,
): boolean {
  const lost = members.filter(isOffline);
  const path = entity_url.split("?")[0];
  const row = instances.find((one) => `/1.0/instances/${one.name}` === path && one.project === (project || "default"));
  if (lost.some(({ name }) => name === location)) return true;
  switch (type) {
    case "Too few voting cluster members":
    case "Too few copies of an image":
      return lost.length > 0;
    case "Standby copy missing or too old":
      return lost.length > 0
        ? lost.some(({ name }) => name === row?.location || row?.standbys.includes(name))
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

function ofWarning({ uuid, type, location, last_message, severity }: Schema<"Warning">): Finding {
  return {
    key: uuid,
    tone: severity === "high" ? "bad" : severity === "moderate" ? "warning" : "info",
    title: location && location !== "none" ? `${type} (${location})` : type,
    text: capitalize(last_message),
    remedy: <ActionButton compact action={acknowledgeWarning} target={{ id: uuid }} />,
  };
}

const ORDER = ["bad", "warning", "info"];

/** The most urgent first. */
export function findingsOf(situation: Situation): Finding[] {
  const { members, warnings, connection } = situation;
  if (connection === "no-quorum") return [ofLostQuorum(situation)];
  const outdated: Finding = {
    key: "connection",
    tone: "warning",
    title: "The state of the cluster is unknown",
    text: "This page shows what was known when the contact was lost. If that lasts, open the address of another member.",
    remedy: undefined,
  };
  const findings = [
    ...members.flatMap((member) => ofMember(member, situation)),
    ...ofFewVoters(members),
    ...ofInstances(situation),
    ...ofTargets(situation),
    ...warnings.filter((warning) => warning.status === "new" && !isRepeated(warning, situation)).map(ofWarning),
  ];
  // All members report a shared pool.
  const distinct = [...new Map(findings.map((finding) => [finding.key, finding])).values()];
  distinct.sort((a, b) => ORDER.indexOf(a.tone) - ORDER.indexOf(b.tone));
  return connection === "live" ? distinct : [outdated, ...distinct];
}
