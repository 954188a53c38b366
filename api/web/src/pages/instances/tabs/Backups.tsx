// The Backups tab of an instance: its scheduled backups and its exported backup files.
import { Archive, Download } from "lucide-react";
import { ActionButton, ActionMenu } from "../../../actions";
import { deleteBackupFile, exportInstance } from "../../../actions/catalog/instance-data";
import { backUpInstance, protectInstance } from "../../../actions/catalog/protection";
import { type InstanceRow, request, useAccess, useList } from "../../../api";
import { Button, capitalize, Empty, Notice, Panel, Table, Time } from "../../../ui";
import { StoredBackups } from "../../protection/StoredBackups";
import { saveDownload } from "./save";

function BackupFiles({ instance }: { instance: InstanceRow }) {
  const { name, project } = instance;
  const files = useList("/1.0/instances/{name}/backups", { name, project });
  const renderDownloadButton = (backup: string) => (
    <Button
      compact
      icon={Download}
      onPress={() =>
        saveDownload(request("get", "/1.0/instances/{name}/backups/{backup}/export", { name, backup, project }))
      }
    >
      Download
    </Button>
  );
  return (
    <Panel flush title="Backup files" actions={<ActionButton compact action={exportInstance} target={instance} />}>
      <Table
        id="files"
        label="backup files"
        rows={files}
        rowKey={(row) => row.name}
        columns={[
          { title: "Name", value: (row) => row.name, grow: 1 },
          { title: "Created", cell: (row) => <Time value={row.created_at} />, hideRank: 1 },
          { title: "Expires", cell: (row) => <Time value={row.expires_at} />, hideRank: 2 },
          // A download needs the right to read the data of guests.
          useAccess().can("guest", project) && { title: "File", cell: (row) => renderDownloadButton(row.name) },
        ]}
        menu={(row) => (
          <ActionMenu compact actions={[deleteBackupFile]} target={{ name: row.name, instance: name, project }} />
        )}
        empty={
          <Empty icon={Archive} title="No backup files">
            An export is one file that Basalt, LXD and Incus can import.
          </Empty>
        }
      />
    </Panel>
  );
}

export function Backups({ instance }: { instance: InstanceRow }) {
  // The status of the scheduled backups, with the name of their backup target. It is absent if no target is set.
  const { backup } = instance;
  const verdict = instance.protection.backup;
  // `protectInstance` opens the form for standby copies, failover and scheduled backups.
  const actions = (
    <>
      <ActionButton compact action={protectInstance} target={instance} />
      {backup && <ActionButton compact action={backUpInstance} target={instance} />}
    </>
  );
  return (
    <>
      {(verdict.level === "bad" || verdict.level === "warning") && (
        <Notice tone={verdict.level} title={verdict.summary}>
          {capitalize(backup?.error || verdict.reason)}
        </Notice>
      )}
      <Panel flush title={backup ? `Scheduled backups in ${backup.target}` : "Scheduled backups"} actions={actions}>
        {backup ? (
          <StoredBackups store={backup.target} instance={instance} />
        ) : (
          <Empty icon={Archive} title="No backup target is set">
            Scheduled backups are encrypted and incremental, and include attached volumes.
          </Empty>
        )}
      </Panel>
      <BackupFiles instance={instance} />
    </>
  );
}
