// The Protection page: the failover, standby copy and backup status of each instance, and the backup targets.
// A verdict is the server's assessment of one such status: a level, such as "good" or "warning", and a summary.
import { Archive, ShieldCheck } from "lucide-react";
import { useMemo } from "react";
import { ActionButton, ActionMenu, BulkActions } from "../../actions";
import {
  backUpInstance,
  createBackupTarget,
  deleteBackupTarget,
  protectInstance,
} from "../../actions/catalog/protection";
import { type InstanceRow, useAccess, useInstances, useList } from "../../api";
import { useProject } from "../../shell";
import { type Column, duration, Empty, href, Page, Status, Table, Tabs, Time } from "../../ui";
import { instanceHref } from "../instances/common";
import { VerdictStatus } from "./VerdictStatus";

/**
 * Describes the period whose changes a failover would lose, which is the age of the newest standby copy. Returns
 * `false`, for an empty cell, if no member could start the standby copy.
 */
function describeFailoverLoss({ protection, usage }: InstanceRow) {
  const ageSeconds = usage?.standby_age;
  // At the level "warning", a standby copy exists, although it may be too old, for example.
  const isUsable = protection.failover.level === "good" || protection.standby.level === "warning";
  return typeof ageSeconds === "number" && isUsable && `The last ${duration(ageSeconds)}`;
}

function verdictColumn(title: string, kind: keyof InstanceRow["protection"]): Column<InstanceRow> {
  return {
    title,
    value: (row) => row.protection[kind].summary,
    cell: (row) => <VerdictStatus verdict={row.protection[kind]} />,
    width: 140,
  };
}

/** Shows the error if the last attempt has failed, or else the time of the last success. */
function renderOutcome(time: string | null | undefined, error: string | undefined) {
  return error ? <Status tone="bad" title={error}>{`Failed: ${error}`}</Status> : <Time value={time} />;
}

const parseTime = (time: string | null | undefined) => (time ? Date.parse(time) : undefined);

/** `grow` is a column's share of the spare width. */
const COLUMNS: Column<InstanceRow>[] = [
  { title: "Instance", id: "name", value: (row) => row.name, grow: 2 },
  { title: "Project", value: (row) => row.project, width: 90, grow: 1, hideRank: 8 },
  { ...verdictColumn("Failover", "failover"), hideRank: 1 },
  { ...verdictColumn("Standby copy", "standby"), hideRank: 3 },
  {
    title: "A failover would lose",
    id: "loss",
    value: (row) => row.usage?.standby_age,
    cell: describeFailoverLoss,
    width: 160,
    hideRank: 4,
  },
  { title: "Copies on", value: (row) => row.standbys.join(", "), width: 100, grow: 1, hideRank: 7 },
  verdictColumn("Backup", "backup"),
  { title: "Backup target", value: (row) => row.backup?.target, width: 120, hideRank: 6 },
  {
    title: "Last good backup",
    value: (row) => parseTime(row.backup?.last_success),
    cell: ({ backup }) => backup && <Time value={backup.last_success} />,
    width: 140,
    hideRank: 2,
  },
  {
    title: "Last trial restore",
    value: (row) => parseTime(row.backup?.last_trial),
    cell: ({ backup }) => backup && renderOutcome(backup.last_trial, backup.trial_error),
    width: 140,
    grow: 1,
    hideRank: 5,
  },
];

const rowKey = (row: InstanceRow) => row.id;

function Instances() {
  const { project, allProjects } = useProject();
  const instances = useInstances();
  // "cluster" is the right to change objects that belong to no project.
  const mayChangeCluster = useAccess().can("cluster");
  const data = useMemo(
    () => instances?.filter((row) => allProjects || row.project === project),
    [instances, allProjects, project],
  );
  const renderBulkActions = (rows: InstanceRow[]) => <BulkActions actions={[backUpInstance]} targets={rows} />;
  return (
    <Table
      fill
      label="instances"
      rows={{ data }}
      columns={COLUMNS}
      rowKey={rowKey}
      sort="name"
      to={(row) => instanceHref(row, "backups")}
      bulk={mayChangeCluster ? renderBulkActions : undefined}
      menu={(row) => <ActionMenu compact actions={[protectInstance, backUpInstance]} target={row} />}
      empty={
        <Empty icon={ShieldCheck} title="No instances yet">
          This page shows the standby copies and the backups of each instance.
        </Empty>
      }
    />
  );
}

/** The table of backup targets. The prop `target` is unrelated: it is the object on which an action works, if any. */
function BackupTargets() {
  const targets = useList("/1.0/backup-targets", {});
  return (
    <Table
      fill
      label="backup targets"
      rows={targets}
      rowKey={(row) => row.name}
      sort="name"
      to={(row) => href(["protection", "targets", row.name])}
      toolbar={Boolean(targets.data?.length) && <ActionButton action={createBackupTarget} target={{}} />}
      menu={(row) => <ActionMenu compact actions={[deleteBackupTarget]} target={row} />}
      columns={[
        { title: "Name", value: (row) => row.name, grow: 1 },
        { title: "Status", cell: (row) => <VerdictStatus verdict={row.verdict} />, width: 170 },
        { title: "Kind", value: (row) => (row.driver === "dir" ? "Directory" : "S3 bucket"), hideRank: 3 },
        { title: "Used by", value: (row) => row.used_by.length, width: 80, align: "end", hideRank: 2 },
        {
          title: "Last trial restore",
          cell: ({ verified }) => renderOutcome(verified?.at, verified?.error),
          width: 160,
          grow: 1,
          hideRank: 1,
        },
        { title: "Description", value: (row) => row.description, grow: 2, hideRank: 4 },
      ]}
      empty={
        <Empty
          icon={Archive}
          title="No backup targets"
          action={<ActionButton action={createBackupTarget} target={{}} variant="primary" withCommand />}
        >
          Scheduled backups go to a directory of a member or to an S3 bucket.
        </Empty>
      }
    />
  );
}

export default function ProtectionPage() {
  // "inspect" is the right to read objects that belong to no project.
  const mayInspectCluster = useAccess().can("inspect");
  return (
    <Page title="Protection">
      <Tabs
        tabs={[
          { id: "instances", label: "Instances", content: <Instances /> },
          mayInspectCluster && { id: "targets", label: "Backup targets", content: <BackupTargets /> },
        ]}
      />
    </Page>
  );
}
