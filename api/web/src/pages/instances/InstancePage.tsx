// The page of one instance: its header and its tabs.
import { ActionButton, ActionMenu } from "../../actions";
import { deleteInstance, resumeInstance, startInstance, stopInstance } from "../../actions/catalog/instance";
import { type InstanceRow, useAccess } from "../../api";
import { Badge, navigate, Page, Tabs } from "../../ui";
import { AuditLog } from "../audit/AuditLog";
import { InstanceStatus, instanceActions, kindOf } from "./common";
import { Guest } from "./console/Guest";
import { Backups } from "./tabs/Backups";
import { Configuration, InstanceDevices } from "./tabs/Configuration";
import { Files } from "./tabs/Files";
import { Logs } from "./tabs/Logs";
import { Snapshots } from "./tabs/Snapshots";
import { Summary } from "./tabs/Summary";
import { WithInstance } from "./WithInstance";

const MENU_ACTIONS = instanceActions.map((action) =>
  action === deleteInstance ? { ...action, onDone: () => navigate("/instances") } : action,
);

function Instance({ instance }: { instance: InstanceRow }) {
  const { can, hasExtension } = useAccess();
  // The permission "guest" covers the data in a guest: running programs, files and logs.
  const canAccessGuest = can("guest", instance.project);
  const canUseConsole = can("console", instance.project);
  const hasScreen = instance.type === "virtual-machine" && !instance.microvm;
  const mainAction =
    instance.status === "Running" ? stopInstance : instance.status === "Frozen" ? resumeInstance : startInstance;
  return (
    <Page
      title={instance.name}
      crumbs={[{ label: "Instances", to: "/instances" }]}
      description={instance.description}
      status={
        <>
          <InstanceStatus instance={instance} />
          <Badge>{kindOf(instance).label}</Badge>
          {instance.ephemeral && <Badge tone="warning">Ephemeral</Badge>}
        </>
      }
      actions={
        <>
          <ActionButton
            action={mainAction}
            target={instance}
            variant={mainAction === stopInstance ? undefined : "primary"}
          />
          <ActionMenu actions={MENU_ACTIONS} target={instance} />
        </>
      }
    >
      <Tabs
        tabs={[
          { id: "summary", label: "Summary", content: <Summary instance={instance} /> },
          canAccessGuest && {
            id: "terminal",
            label: "Terminal",
            content: <Guest instance={instance} view="terminal" />,
          },
          canUseConsole &&
            hasScreen && { id: "screen", label: "Screen", content: <Guest instance={instance} view="screen" /> },
          canUseConsole && {
            id: "console",
            label: "Text console",
            content: <Guest instance={instance} view="console" />,
          },
          canAccessGuest && { id: "files", label: "Files", content: <Files instance={instance} /> },
          {
            id: "snapshots",
            label: "Snapshots",
            count: instance.snapshots,
            content: <Snapshots instance={instance} />,
          },
          { id: "backups", label: "Backups", content: <Backups instance={instance} /> },
          { id: "devices", label: "Devices", content: <InstanceDevices instance={instance} /> },
          { id: "configuration", label: "Configuration", content: <Configuration instance={instance} /> },
          canAccessGuest && { id: "logs", label: "Logs", content: <Logs instance={instance} /> },
          hasExtension("audit_log") && {
            id: "activity",
            label: "Activity",
            content: <AuditLog project={instance.project} instance={instance.name} />,
          },
        ]}
      />
    </Page>
  );
}

/** `WithInstance` looks up the instance that the URL names. */
export default function InstancePage() {
  return <WithInstance>{(instance) => <Instance instance={instance} />}</WithInstance>;
}
