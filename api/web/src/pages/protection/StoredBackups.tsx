import { Archive } from "lucide-react";
import { ActionMenu } from "../../actions";
import { deleteBackup, restoreBackup, verifyBackup } from "../../actions/catalog/protection";
import { useList } from "../../api";
import { bytes, Empty, Status, Table, Time } from "../../ui";

/** The backups in the backup target `store`: all of them, or only those of `instance`. */
export function StoredBackups({ store, instance }: { store: string; instance?: { name: string; project: string } }) {
  const query = useList("/1.0/backup-targets/{name}/backups", { name: store });
  // The type `custom` marks the backup of a storage volume, which may have the same name as an instance.
  const data = query.data?.filter(
    ({ name, project, type }) =>
      !instance || (type !== "custom" && name === instance.name && project === instance.project),
  );
  // `fill` makes the table take the remaining height of the page, and `sort` puts the newest backup first. `grow` is a
  // column's share of the spare width.
  return (
    <Table
      fill={!instance}
      id="stored"
      label="backups"
      rows={{ ...query, data }}
      rowKey={(row) => row.id}
      sort="-taken"
      menu={(row) => (
        <ActionMenu compact actions={[restoreBackup, verifyBackup, deleteBackup]} target={{ ...row, store }} />
      )}
      columns={[
        !instance && {
          title: "Name",
          value: (row) => (row.type === "custom" ? `${row.pool}/${row.name}` : row.name),
          grow: 1,
        },
        !instance && { title: "Project", value: (row) => row.project, hideRank: 3 },
        { title: "Taken", value: (row) => Date.parse(row.created_at), cell: (row) => <Time value={row.created_at} /> },
        {
          title: "Kind",
          cell: (row) => (row.damaged ? <Status tone="bad">Damaged</Status> : row.incremental ? "Incremental" : "Full"),
          hideRank: 1,
        },
        { title: "Volumes", value: (row) => row.volumes?.map(({ name }) => name).join(", "), grow: 1, hideRank: 4 },
        {
          title: "Size",
          value: (row) => row.size,
          cell: (row) => bytes(row.size),
          width: 90,
          align: "end",
          hideRank: 2,
        },
      ]}
      empty={<Empty icon={Archive} title={`No backups in ${store} yet`} />}
    />
  );
}
