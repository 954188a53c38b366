// The Overview page: the cluster's key figures, the problems that need attention, and the members.
import { useState } from "react";
import { type InstanceRow, useAccess, useConnection, useInstances, useList } from "../../api";
import { Button, bytes, Columns, count, Link, Loaded, Notice, Page, Panel, Stat } from "../../ui";
import { MemberTable } from "../members/MemberTable";
import { distinctSpaces, type MemberRow, usedMemory, useMembers } from "../members/members";
import { type Finding, findingsOf } from "./findings";

/** The number of findings that are shown until the user expands the list. */
const COLLAPSED_FINDINGS = 5;

const sum = (values: number[]) => values.reduce((total, value) => total + value, 0);

function Figures({ members, instances }: { members: MemberRow[]; instances: InstanceRow[] }) {
  const hasQuorum = useConnection().state !== "no-quorum";
  const states = members.flatMap(({ state }) => state ?? []);
  // Pools that share a disk, and members that share a pool, are counted once.
  const spaces = distinctSpaces(states.flatMap((state) => Object.values(state.storage_pools)));
  const unknownSuffix = (rows: { status: string }[]) => {
    const unknownCount = rows.filter(({ status }) => status === "Unknown").length;
    return unknownCount > 0 ? `, ${count(unknownCount)} unknown` : "";
  };
  const countInstances = (test: (row: InstanceRow) => unknown) => count(instances.filter(test).length);
  // Without a quorum, statuses are not updated. A member then counts as online if it has responded with its `state`.
  const onlineMembers = members.filter(({ status, state }) =>
    hasQuorum ? ["Online", "Evacuated"].includes(status) : state,
  );
  const renderNote = (text: string) => <span className="muted small">{text}</span>;
  return (
    <Columns min={160}>
      <Stat
        label={<Link to="/instances?all=1">Instances</Link>}
        value={`${countInstances(({ status }) => status === "Running")} running`}
      >
        {renderNote(`of ${count(instances.length)} in all projects${unknownSuffix(instances)}`)}
      </Stat>
      <Stat label={<Link to="/members">Members</Link>} value={`${onlineMembers.length} online`}>
        {renderNote(`of ${members.length}${unknownSuffix(members)}`)}
      </Stat>
      <Stat label="Memory used" value={bytes(sum(states.map(usedMemory)))}>
        {renderNote(`of ${bytes(sum(states.map(({ sysinfo }) => sysinfo.total_ram)))}`)}
      </Stat>
      <Stat label={<Link to="/storage">Storage used</Link>} value={bytes(sum(spaces.map(({ used }) => used)))}>
        {renderNote(`of ${bytes(sum(spaces.map(({ total }) => total)))}`)}
      </Stat>
      <Stat
        label={<Link to="/protection?all=1">Protection</Link>}
        value={`${countInstances(({ protection }) => protection.backup.level === "good")} backed up`}
      >
        {renderNote(`${countInstances(({ protection }) => protection.failover.level === "good")} can fail over`)}
      </Stat>
    </Columns>
  );
}

function FindingsPanel({ findings }: { findings: Finding[] }) {
  const [isExpanded, setIsExpanded] = useState(false);
  if (findings.length === 0) return <Notice tone="good">Nothing needs attention.</Notice>;
  const expandButton = findings.length > COLLAPSED_FINDINGS && (
    <Button compact onPress={() => setIsExpanded(!isExpanded)}>
      {isExpanded ? "Show fewer" : `Show all ${findings.length}`}
    </Button>
  );
  return (
    <Panel title="Needs attention" actions={expandButton}>
      {findings.slice(0, isExpanded ? undefined : COLLAPSED_FINDINGS).map(({ key, tone, title, text, remedy }) => (
        <Notice key={key} tone={tone} title={title} action={remedy}>
          {text}
        </Notice>
      ))}
    </Panel>
  );
}

function FirstUserHint() {
  const canManageCluster = useAccess().can("cluster");
  const { data } = useList("/1.0/auth/identities", {}, { enabled: canManageCluster });
  if (!data || data.some(({ authentication_method }) => ["local", "oidc"].includes(authentication_method))) return null;
  return (
    <Notice
      title="There is no user yet"
      action={
        <Button compact to="/access">
          Create a user
        </Button>
      }
    >
      A user logs in with a password, and needs no link from the command line.
    </Notice>
  );
}

export default function OverviewPage() {
  const members = useMembers();
  const instances = useInstances();
  const connection = useConnection().state;
  const warnings = useList("/1.0/warnings", {});
  const backupTargets = useList("/1.0/backup-targets", {});
  return (
    <Page title="Overview">
      <Loaded query={members}>
        {(rows) => (
          <>
            <Figures members={rows} instances={instances ?? []} />
            <Loaded query={{ ...warnings, data: instances && warnings.data }}>
              {(warningList) => (
                <FindingsPanel
                  findings={findingsOf({
                    members: rows,
                    instances: instances ?? [],
                    warnings: warningList,
                    targets: backupTargets.data ?? [],
                    connection,
                  })}
                />
              )}
            </Loaded>
            <FirstUserHint />
            <Panel flush title="Members">
              <MemberTable members={members} />
            </Panel>
          </>
        )}
      </Loaded>
    </Page>
  );
}
