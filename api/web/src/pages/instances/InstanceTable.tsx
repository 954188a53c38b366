// The table of instances, with their current resource usage.
import { type ReactNode, useMemo } from "react";
import { ActionMenu, BulkActions } from "../../actions";
import { deleteInstance, powerActions, snapshotInstance } from "../../actions/catalog/instance";
import { type InstanceRow, useAccess } from "../../api";
import {
  bytes,
  type Column,
  duration,
  escapeInvisible,
  Meter,
  percent,
  setSearch,
  Table,
  type TableProps,
  Text,
} from "../../ui";
import { VerdictStatus } from "../protection/VerdictStatus";
import { InstanceStatus, instanceActions, instanceHref, kindOf, statusOf } from "./common";

const BULK_ACTIONS = [...powerActions, snapshotInstance, deleteInstance];
const rowKey = (row: InstanceRow) => row.id;

const renderMenu = (row: InstanceRow) => <ActionMenu compact actions={instanceActions} target={row} />;

function KindCell({ row }: { row: InstanceRow }) {
  const { icon: Icon, label } = kindOf(row);
  return (
    <span className="row muted">
      <Icon />
      {label}
    </span>
  );
}

function renderAddresses({ addresses: [firstAddress, ...otherAddresses] }: InstanceRow): ReactNode {
  return (
    firstAddress && (
      <span className="row">
        <span className="truncate">
          <Text mono>{firstAddress}</Text>
        </span>
        {otherAddresses.length > 0 && <span className="muted small">+{otherAddresses.length}</span>}
      </span>
    )
  );
}

function renderTags(row: InstanceRow): ReactNode {
  const renderTag = (name: string) => (
    <button
      key={name}
      type="button"
      className="badge"
      data-tone="neutral"
      tabIndex={-1}
      onClick={() => setSearch({ q: `tags=${name}` })}
    >
      {escapeInvisible(name)}
    </button>
  );
  return row.tags.length > 0 && <span className="tags">{row.tags.map(renderTag)}</span>;
}

function renderMemory({ usage }: InstanceRow): ReactNode {
  return (
    typeof usage?.memory === "number" && (
      <Meter inline label="Memory" value={usage.memory} max={usage.memory_total} format={bytes} />
    )
  );
}

/** Shows the age of the standby copy, which is the amount of work that a failover would lose. */
function renderStandby({ protection, usage }: InstanceRow): ReactNode {
  const ageSeconds = usage?.standby_age;
  if (protection.standby.level === "good" && typeof ageSeconds === "number") return `${duration(ageSeconds)} old`;
  return protection.standby.level !== "off" && <VerdictStatus verdict={protection.standby} />;
}

const memberLabel = ({ location, moving_to }: InstanceRow) => (moving_to ? `${location} → ${moving_to}` : location);

/**
 * Returns the columns. Those that would be empty or equal in all rows are hidden, but filters can still use them.
 * `width` is a column's minimum width in pixels, and `grow` its weight when spare width is distributed.
 */
function columnsFor(
  showProject: boolean,
  showMember: boolean,
  showTags: boolean,
  showStandby: boolean,
): Column<InstanceRow>[] {
  return [
    { title: "Name", value: (row) => row.name, width: 130, grow: 3 },
    { title: "Status", value: statusOf, cell: (row) => <InstanceStatus instance={row} />, width: 104 },
    { title: "Project", value: (row) => row.project, width: 90, grow: 1, hideRank: 1, hidden: !showProject },
    {
      title: "Type",
      value: (row) => kindOf(row).label,
      cell: (row) => <KindCell row={row} />,
      width: 108,
      hideRank: 7,
    },
    {
      title: "Address",
      value: (row) => row.addresses.join(" "),
      cell: renderAddresses,
      width: 150,
      grow: 1,
      hideRank: 2,
    },
    { title: "Member", value: memberLabel, width: 84, grow: 1, hideRank: 3, hidden: !showMember },
    {
      title: "CPU",
      value: (row) => row.usage?.cpu,
      cell: ({ usage }) => typeof usage?.cpu === "number" && percent(usage.cpu),
      width: 64,
      align: "end",
      hideRank: 4,
    },
    { title: "Memory", value: (row) => row.usage?.memory, cell: renderMemory, width: 128, align: "end", hideRank: 4 },
    {
      title: "Disk",
      value: (row) => row.usage?.disk,
      cell: ({ usage }) => typeof usage?.disk === "number" && bytes(usage.disk),
      width: 80,
      align: "end",
      hideRank: 8,
    },
    {
      title: "Standby",
      value: (row) => row.usage?.standby_age,
      cell: renderStandby,
      width: 108,
      align: "end",
      hideRank: 6,
      hidden: !showStandby,
    },
    {
      title: "Tags",
      value: (row) => row.tags.join(" "),
      cell: renderTags,
      width: 150,
      grow: 3,
      hideRank: 5,
      hidden: !showTags,
    },
    { title: "Image", value: (row) => row.image, width: 160, grow: 2, hideRank: 9 },
    { title: "Description", value: (row) => row.description, width: 180, grow: 3, hideRank: 10 },
  ];
}

type Props = { rows: InstanceRow[] | undefined } & Pick<TableProps<InstanceRow>, "empty" | "toolbar" | "fill">;

/** Shows any subset of the rows from `useInstances()`. */
export function InstanceTable({ rows, ...rest }: Props) {
  const anyRow = (test: (row: InstanceRow) => boolean) => rows?.some(test) ?? false;
  const showProject = anyRow((row) => row.project !== rows?.[0]?.project);
  // The location is "none" on a server that is the only member.
  const showMember = anyRow((row) => row.location !== "none");
  const showTags = anyRow((row) => row.tags.length > 0);
  const showStandby = anyRow((row) => row.wanted_standbys > 0);
  const columns = useMemo(
    () => columnsFor(showProject, showMember, showTags, showStandby),
    [showProject, showMember, showTags, showStandby],
  );
  // Rows can be selected if the user may start and stop instances ("power") in at least one project.
  const renderBulkActions = useAccess().canAnywhere("power")
    ? (selectedRows: InstanceRow[]) => <BulkActions actions={BULK_ACTIONS} targets={selectedRows} />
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
      bulk={renderBulkActions}
      menu={renderMenu}
    />
  );
}
