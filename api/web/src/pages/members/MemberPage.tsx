// The page of one cluster member.
import { Box } from "lucide-react";
import { ActionButton, ActionMenu, ObjectEditor } from "../../actions";
import { request, useList } from "../../api";
import { NotFound } from "../../shell";
import {
  bytes,
  CheckboxGroup,
  Columns,
  capitalize,
  duration,
  Empty,
  Facts,
  Loaded,
  Meter,
  Notice,
  Page,
  Panel,
  Tabs,
  TextField,
  useParam,
} from "../../ui";
import { History } from "../history/History";
import { InstanceTable } from "../instances/InstanceTable";
import { evacuateWithPlan, fenceWithPlan, MemberStatus, memberActions, restoreWithPlan } from "./common";
import { committedMemory, type MemberRow, usedMemory, useMembers } from "./members";

const BREADCRUMBS = [{ label: "Members", to: "/members" }];
/** The panels of the summary are placed side by side only if each gets this many pixels. */
const MIN_PANEL_WIDTH = 420;

function Summary({ member }: { member: MemberRow }) {
  const { name, state, status, message } = member;
  const sysinfo = state?.sysinfo;
  return (
    <>
      {status !== "Online" && <Notice tone={status === "Offline" ? "bad" : "info"}>{capitalize(message)}</Notice>}
      <Columns min={MIN_PANEL_WIDTH}>
        <Panel title="Details">
          <Facts
            items={[
              ["Address", member.url],
              ["Architecture", member.architecture],
              ["Roles", member.roles.join(", ")],
              ["Groups", member.groups.join(", ")],
              ["Failure domain", member.failure_domain],
              sysinfo && ["Uptime", duration(sysinfo.uptime)],
              sysinfo && [
                "Load",
                `${sysinfo.load_averages.map((load) => load.toFixed(2)).join(", ")} on ${sysinfo.logical_cpus} CPUs`,
              ],
            ]}
          />
        </Panel>
        {state && (
          <Panel title="Capacity">
            <Meter label="Memory used" value={usedMemory(state)} max={state.sysinfo.total_ram} format={bytes} />
            <Meter
              label="Memory promised to running guests"
              value={committedMemory(member)}
              max={state.sysinfo.total_ram}
              format={bytes}
            />
            {Object.entries(state.storage_pools).map(([pool, { space }]) => (
              <Meter key={pool} label={`Pool ${pool}`} value={space.used} max={space.total} format={bytes} />
            ))}
          </Panel>
        )}
      </Columns>
      {status !== "Offline" && (
        <History source={(range) => request("get", "/1.0/cluster/members/{name}/history", { name, range })} />
      )}
    </>
  );
}

/**
 * The editor for a member's settings. `need` is the right that editing requires, `entity` is the name under which the
 * API lists the valid configuration keys, and `noun` begins the equivalent command line, as in `basalt cluster edit`.
 */
function Configuration({ name }: { name: string }) {
  const { data: groups = [] } = useList("/1.0/cluster/groups", {});
  return (
    <ObjectEditor
      source={request("get", "/1.0/cluster/members/{name}", { name })}
      name={name}
      need="cluster"
      entity="cluster"
      noun={["cluster"]}
      fields={["description", "config", "roles", "groups", "failure_domain"]}
      extra={(draft, onChange, disabled) => (
        <>
          <TextField
            label="Failure domain"
            help="Members that can fail together, such as those of one rack, have the same."
            disabled={disabled}
            value={String(draft.failure_domain ?? "")}
            onChange={(failure_domain) => onChange({ ...draft, failure_domain })}
          />
          <CheckboxGroup
            label="Groups"
            options={groups.map((group) => group.name)}
            disabled={disabled}
            value={Array.isArray(draft.groups) ? draft.groups : []}
            onChange={(groups) => onChange({ ...draft, groups })}
          />
        </>
      )}
    />
  );
}

function Member({ member }: { member: MemberRow }) {
  const { name, status, instances } = member;
  // Each of these actions first shows its plan: what would happen to each instance.
  const mainAction = status === "Offline" ? fenceWithPlan : status === "Evacuated" ? restoreWithPlan : evacuateWithPlan;
  const actions = (
    <>
      <ActionButton action={mainAction} target={member} />
      <ActionMenu actions={memberActions} target={member} />
    </>
  );
  // With `fill`, the table takes the remaining height of the page.
  const table = <InstanceTable fill rows={instances} empty={<Empty icon={Box} title={`No instances on ${name}`} />} />;
  return (
    <Page
      title={name}
      crumbs={BREADCRUMBS}
      description={member.description}
      status={<MemberStatus member={member} />}
      actions={actions}
    >
      <Tabs
        tabs={[
          { id: "summary", label: "Summary", content: <Summary member={member} /> },
          { id: "instances", label: "Instances", count: instances.length, content: table },
          { id: "configuration", label: "Configuration", content: <Configuration name={name} /> },
        ]}
      />
    </Page>
  );
}

export default function MemberPage() {
  const name = useParam("name");
  return (
    <Loaded query={useMembers()}>
      {(members) => {
        const member = members.find((candidate) => candidate.name === name);
        return member ? <Member member={member} /> : <NotFound />;
      }}
    </Loaded>
  );
}
