import { useState } from "react";
import { type InstanceRow, useAccess, useConnection, useInstances, useList } from "../../api";
import { Button, bytes, Columns, count, Link, Loaded, Notice, Page, Panel, Stat } from "../../ui";
import { MemberTable } from "../members/MemberTable";
import { distinctSpaces, type MemberRow, usedMemory, useMembers } from "../members/members";
import { type Finding, findingsOf } from "./findings";

/** Findings that are shown at first. */
const FEW = 5;

const sum = (values: number[]) => values.reduce((total, value) => total + value, 0);

function Figures({ members, instances }: { members: MemberRow[]; instances: InstanceRow[] }) {
  const hasQuorum = useConnection().state !== "no-quorum";
  const states = members.flatMap(({ state }) => state ?? []);
  const spaces = distinctSpaces(states.flatMap((state) => Object.values(state.storage_pools)));
  const unknown = (rows: { status: string }[]) => {
    const found = rows.filter(({ status }) => status === "Unknown").length;
    return found > 0 ? `, ${count(found)} unknown` : "";
  };
  const share = (test: (row: InstanceRow) => unknown) => count(instances.filter(test).length);
  const note = (text: string) => <span className="muted small">{text}</span>;
  return (
    <Columns min={160}>
      <Stat
        label={<Link to="/instances?all=1">Instances</Link>}
        value={`${share(({ status }) => status === "Running")} running`}
      >
        {note(`of ${count(instances.length)} in all projects${unknown(instances)}`)}
      </Stat>
      <Stat
        label={<Link to="/members">Members</Link>}
        value={`${members.filter(({ status, state }) => (hasQuorum ? ["Online", "Evacuated"].includes(status) : state)).length} online`}
      >
        {note(`of ${members.length}${unknown(members)}`)}
      </Stat>
      <Stat label="Memory used" value={bytes(sum(states.map(usedMemory)))}>
        {note(`of ${bytes(sum(states.map(({ sysinfo }) => sysinfo.total_ram)))}`)}
      </Stat>
      <Stat label={<Link to="/storage">Storage used</Link>} value={bytes(sum(spaces.map(({ used }) => used)))}>
        {note(`of ${bytes(sum(spaces.map(({ total }) => total)))}`)}
      </Stat>
      <Stat
        label={<Link to="/protection?all=1">Protection</Link>}
        value={`${share(({ protection }) => protection.backup.level === "good")} backed up`}
      >
        {note(`${share(({ protection }) => protection.failover.level === "good")} can fail over`)}
      </Stat>
    </Columns>
  );
}

function Attention({ findings }: { findings: Finding[] }) {
  const [all, setAll] = useState(false);
  if (findings.length === 0) return <Notice tone="good">Nothing needs attention.</Notice>;
  const more = findings.length > FEW && (
    <Button compact onPress={() => setAll(!all)}>
      {all ? "Show fewer" : `Show all ${findings.length}`}
    </Button>
  );
  return (
    <Panel title="Needs attention" actions={more}>
      {findings.slice(0, all ? undefined : FEW).map(({ key, tone, title, text, remedy }) => (
        <Notice key={key} tone={tone} title={title} action={remedy}>
          {text}
        </Notice>
      ))}
    </Panel>
  );
}

function FirstUser() {
  const enabled = useAccess().can("cluster");
  const { data } = useList("/1.0/auth/identities", {}, { enabled });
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
  const targets = useList("/1.0/backup-targets", {});
  return (
    <Page title="Overview">
      <Loaded query={members}>
        {(rows) => (
          <>
            <Figures members={rows} instances={instances ?? []} />
            <Loaded query={{ ...warnings, data: instances && warnings.data }}>
              {(all) => (
                <Attention
                  findings={findingsOf({
                    members: rows,
                    instances: instances ?? [],
                    warnings: all,
                    targets: targets.data ?? [],
                    connection,
                  })}
                />
              )}
            </Loaded>
            <FirstUser />
            <Panel flush title="Members">
              <MemberTable members={members} />
            </Panel>
          </>
        )}
      </Loaded>
    </Page>
  );
}
