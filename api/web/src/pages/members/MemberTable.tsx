// The table of cluster members, with their load and memory usage.
import { ActionMenu } from "../../actions";
import { bytes, href, type Loadable, Meter, Table } from "../../ui";
import { MemberStatus, memberActions } from "./common";
import { committedMemory, type MemberRow, usedMemory } from "./members";

function roleOf({ roles, database }: MemberRow): string {
  return roles.includes("database-leader") ? "Leader" : database ? "Voter" : "No vote";
}

function renderMemory(label: string, { state }: MemberRow, value: number | undefined) {
  return state && <Meter inline label={label} value={value ?? 0} max={state.sysinfo.total_ram} format={bytes} />;
}

const usedMemoryOf = ({ state }: MemberRow) => state && usedMemory(state);
const loadAverageOf = ({ state }: MemberRow) => state?.sysinfo.load_averages[0];

/**
 * With `fill`, the table takes the remaining height of the page. "Promised" is the sum of the memory limits of a
 * member's running guests.
 */
export function MemberTable({ members, fill = false }: { members: Loadable<MemberRow[]>; fill?: boolean }) {
  return (
    <Table
      fill={fill}
      label="members"
      rows={members}
      rowKey={(row) => row.name}
      sort="name"
      to={(row) => href(["members", row.name])}
      menu={(row) => <ActionMenu compact actions={memberActions} target={row} />}
      columns={[
        { title: "Name", value: (row) => row.name, width: 100, grow: 2 },
        { title: "Status", value: (row) => row.status, cell: (row) => <MemberStatus member={row} />, width: 104 },
        { title: "Role", value: roleOf, width: 80, hideRank: 5 },
        {
          title: "Address",
          value: (row) => row.url.replace("https://", ""),
          mono: true,
          width: 170,
          grow: 1,
          hideRank: 6,
        },
        { title: "Groups", value: (row) => row.groups.join(", "), width: 90, grow: 1, hideRank: 7 },
        { title: "Instances", value: (row) => row.instances.length, width: 88, align: "end", hideRank: 1 },
        {
          title: "Load",
          value: loadAverageOf,
          cell: (row) => row.state && `${loadAverageOf(row)?.toFixed(1)} of ${row.state.sysinfo.logical_cpus}`,
          width: 88,
          align: "end",
          hideRank: 4,
        },
        {
          title: "Memory used",
          value: usedMemoryOf,
          cell: (row) => renderMemory("Memory used", row, usedMemoryOf(row)),
          width: 136,
          align: "end",
          hideRank: 2,
        },
        {
          title: "Promised",
          value: committedMemory,
          cell: (row) => renderMemory("Memory promised", row, committedMemory(row)),
          width: 136,
          align: "end",
          hideRank: 3,
        },
      ]}
    />
  );
}
