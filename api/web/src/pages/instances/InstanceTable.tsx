import { type ReactNode, useMemo } from "react";
import { ActionMenu, BulkActions } from "../../actions";
import { deleteInstance, powerActions, snapshotInstance } from "../../actions/catalog/instance";
import { type InstanceRow, useAccess } from "../../api";
import {
  bytes,
  type Column,
  duration,
  Meter,
  percent,
  setSearch,
  Table,
  type TableProps,
  Text,
  visible,
} from "../../ui";
import { VerdictStatus } from "../protection/VerdictStatus";
import { InstanceStatus, instanceActions, instanceHref, kindOf, statusOf } from "./common";

const BULK = [...powerActions, snapshotInstance, deleteInstance];
const rowKey = (row: InstanceRow) => row.id;

const menu = (row: InstanceRow) => <ActionMenu compact actions={instanceActions} target={row} />;

function Kind({ row }: { row: InstanceRow }) {
  const { icon: Icon, label } = kindOf(row);
  return (
    <span className="row muted">
      <Icon />
      {label}
    </span>
  );
}

function addresses({ addresses: [first, ...more] }: InstanceRow): ReactNode {
  return (
    first && (
      <span className="row">
        <span className="truncate">
          <Text mono>{first}</Text>
        </span>
        {more.length > 0 && <span className="muted small">+{more.length}</span>}
      </span>
    )
  );
}

function tags(row: InstanceRow): ReactNode {
  const tag = (name: string) => (
    <button
      key={name}
      type="button"
      className="badge"
      data-tone="neutral"
      tabIndex={-1}
      onClick={() => setSearch({ q: `tags=${name}` })}
    >
      {visible(name)}
    </button>
  );
  return row.tags.length > 0 && <span className="tags">{row.tags.map(tag)}</span>;
}

function memory({ usage }: InstanceRow): ReactNode {
  return (
    typeof usage?.memory === "number" && (
      <Meter inline label="Memory" value={usage.memory} max={usage.memory_total} format={bytes} />
    )
  );
}

/** What a failover would lose now. */
function standby({ protection, usage }: InstanceRow): ReactNode {
  const age = usage?.standby_age;
  if (protection.standby.level === "good" && typeof age === "number") return `${duration(age)} old`;
  return protection.standby.level !== "off" && <VerdictStatus verdict={protection.standby} />;
}

const member = ({ location, moving_to }: InstanceRow) => (moving_to ? `${location} → ${moving_to}` : location);

/** Columns that would be empty or the same in all rows are left out, but can still be filtered by. */
function columnsFor(projects: boolean, members: boolean, tagged: boolean, standbys: boolean): Column<InstanceRow>[] {
  return [
    { title: "Name", value: (row) => row.name, width: 130, grow: 3 },
    { title: "Status", value: statusOf, cell: (row) => <InstanceStatus instance={row} />, width: 104 },
    { title: "Project", value: (row) => row.project, width: 90, grow: 1, optional: 1, hidden: !projects },
    { title: "Type", value: (row) => kindOf(row).label, cell: (row) => <Kind row={row} />, width: 108, optional: 7 },
    { title: "Address", value: (row) => row.addresses.join(" "), cell: addresses, width: 150, grow: 1, optional: 2 },
    { title: "Member", value: member, width: 84, grow: 1, optional: 3, hidden: !members },
    {
      title: "CPU",
      value: (row) => row.usage?.cpu,
      cell: ({ usage }) => typeof usage?.cpu === "number" && percent(usage.cpu),
      width: 64,
      align: "end",
      optional: 4,
    },
    { title: "Memory", value: (row) => row.usage?.memory, cell: memory, width: 128, align: "end", optional: 4 },
    {
      title: "Disk",
      value: (row) => row.usage?.disk,
      cell: ({ usage }) => typeof usage?.disk === "number" && bytes(usage.disk),
      width: 80,
      align: "end",
      optional: 8,
    },
    {
      title: "Standby",
      value: (row) => row.usage?.standby_age,
      cell: standby,
      width: 108,
      align: "end",
      optional: 6,
      hidden: !standbys,
    },
    {
      title: "Tags",
      value: (row) => row.tags.join(" "),
      cell: tags,
      width: 150,
      grow: 3,
      optional: 5,
      hidden: !tagged,
    },
    { title: "Image", value: (row) => row.image, width: 160, grow: 2, optional: 9 },
    { title: "Description", value: (row) => row.description, width: 180, grow: 3, optional: 10 },
  ];
}

type Props = { rows: InstanceRow[] | undefined } & Pick<TableProps<InstanceRow>, "empty" | "toolbar" | "fill">;

/** The live table, for any part of `useInstances()`. */
export function InstanceTable({ rows, ...rest }: Props) {
  const some = (test: (row: InstanceRow) => boolean) => rows?.some(test) ?? false;
  const projects = some((row) => row.project !== rows?.[0]?.project);
  const members = some((row) => row.location !== "none");
  const tagged = some((row) => row.tags.length > 0);
  const standbys = some((row) => row.wanted_standbys > 0);
  const columns = useMemo(() => columnsFor(projects, members, tagged, standbys), [projects, members, tagged, standbys]);
  const bulk = useAccess().canAnywhere("power")
    ? (selected: InstanceRow[]) => <BulkActions actions={BULK} targets={selected} />
    : undefined;
  return (
    <Table
      {...rest}
      label="instances"
      rows={{ data: rows }}
      columns={columns}
      rowKey={rowKey}
      sort="name"
      to={instanceHref}
      bulk={bulk}
      menu={menu}
    />
  );
}
