// The page of one backup target, with its backups and configuration.
import { ActionMenu, ObjectEditor } from "../../actions";
import { deleteBackupTarget } from "../../actions/catalog/protection";
import { request } from "../../api";
import { Page, Tabs, useParam } from "../../ui";
import { StoredBackups } from "./StoredBackups";

export default function TargetPage() {
  const name = useParam("name");
  const source = request("get", "/1.0/backup-targets/{name}", { name });
  const editor = (
    <ObjectEditor source={source} name={name} need="cluster" entity="backup_target" noun={["backup", "target"]} />
  );
  return (
    <Page
      title={name}
      crumbs={[
        { label: "Protection", to: "/protection" },
        { label: "Backup targets", to: "/protection?tab=targets" },
      ]}
      actions={<ActionMenu actions={[deleteBackupTarget]} target={{ name }} />}
    >
      <Tabs
        tabs={[
          { id: "backups", label: "Backups", content: <StoredBackups store={name} /> },
          { id: "configuration", label: "Configuration", content: editor },
        ]}
      />
    </Page>
  );
}
