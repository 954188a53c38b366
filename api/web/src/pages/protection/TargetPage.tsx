// The page of one backup target, with its backups and configuration. The `store` of `StoredBackups` is the name of the
// backup target, whereas the `target` of `ActionMenu` is the object that the actions apply to.
import { ActionMenu, ObjectEditor } from "../../actions";
import { deleteBackupTarget } from "../../actions/catalog/protection";
import { request } from "../../api";
import { Page, Tabs, useParam } from "../../ui";
import { StoredBackups } from "./StoredBackups";

export default function TargetPage() {
  const name = useParam("name");
  const source = request("get", "/1.0/backup-targets/{name}", { name });
  // `need` is the permission to edit, `entity` the name under which the server documents the configuration keys, and
  // `noun` the subcommand of `basalt` for backup targets.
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
