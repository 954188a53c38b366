// The Snapshots tab of an instance.
//
// `can` tests a permission: "protect" is the right to manage snapshots and backups, and "guest" the right to access a
// guest's data. The `target` of an action is the object that it applies to, and `withCommand` also shows its `basalt`
// command. `fill` makes the table take the rest of the page's height, and `bulk` renders the buttons for selected rows.
import { Camera, FolderOpen } from "lucide-react";
import { ActionButton, ActionMenu, BulkActions } from "../../../actions";
import { snapshotInstance } from "../../../actions/catalog/instance";
import {
  copySnapshot,
  deleteSnapshot,
  renameSnapshot,
  restoreSnapshot,
  type SnapshotTarget,
} from "../../../actions/catalog/snapshot";
import { type InstanceRow, type Schema, useAccess, useList } from "../../../api";
import { bytes, Empty, href, MenuItem, navigate, Table, Time } from "../../../ui";

const ACTIONS = [restoreSnapshot, copySnapshot, renameSnapshot, deleteSnapshot];

export function Snapshots({ instance }: { instance: InstanceRow }) {
  const { name, project } = instance;
  const { can } = useAccess();
  const snapshots = useList("/1.0/instances/{name}/snapshots", { name, project });
  const targetOf = (snapshot: Schema<"InstanceSnapshot">): SnapshotTarget => ({
    name: snapshot.name,
    instance: name,
    project,
    stateful: snapshot.stateful,
    // A device with both a pool and a source is an attached storage volume.
    hasVolumes: Object.values(snapshot.expanded_devices).some(({ pool, source }) => pool && source),
  });
  const browse = (snapshot: string) => navigate(href(["instances", name], { project, tab: "files", snapshot }));
  return (
    <Table
      fill
      label="snapshots"
      rows={snapshots}
      rowKey={(row) => row.name}
      sort="-taken"
      columns={[
        { title: "Name", value: (row) => row.name, grow: 1 },
        { title: "Taken", value: (row) => Date.parse(row.created_at), cell: (row) => <Time value={row.created_at} /> },
        {
          title: "Expires",
          value: (row) => Date.parse(row.expires_at),
          cell: (row) => <Time value={row.expires_at} />,
          hideRank: 1,
        },
        { title: "Contents", value: (row) => (row.stateful ? "Disk and memory" : "Disk"), width: 140, hideRank: 3 },
        {
          title: "Size",
          value: (row) => row.size,
          cell: (row) => row.size > 0 && bytes(row.size),
          align: "end",
          hideRank: 2,
        },
      ]}
      toolbar={Boolean(snapshots.data?.length) && <ActionButton action={snapshotInstance} target={instance} />}
      bulk={
        can("protect", project)
          ? (rows) => <BulkActions actions={[deleteSnapshot]} targets={rows.map(targetOf)} />
          : undefined
      }
      menu={(row) => (
        <ActionMenu compact actions={ACTIONS} target={targetOf(row)}>
          {can("guest", project) && instance.type === "container" && (
            <MenuItem label="Browse files" icon={FolderOpen} onAction={() => browse(row.name)} />
          )}
        </ActionMenu>
      )}
      empty={
        <Empty
          icon={Camera}
          title="No snapshots"
          action={<ActionButton action={snapshotInstance} target={instance} variant="primary" withCommand />}
        >
          A snapshot keeps the root disk and the configuration of one moment, in the same pool.
        </Empty>
      }
    />
  );
}
