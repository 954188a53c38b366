// The Summary tab of an instance: details, addresses, placement, resources and usage graphs.
import { Fragment } from "react";
import { ActionButton } from "../../../actions";
import { cancelMove } from "../../../actions/catalog/move";
import { type InstanceRow, request, type Schema, urlOf, useAccess, useList, useRequest } from "../../../api";
import {
  bytes,
  Columns,
  CopyButton,
  capitalize,
  count,
  duration,
  Facts,
  href,
  Link,
  Loaded,
  Meter,
  Notice,
  Panel,
  Progress,
  Text,
  Time,
} from "../../../ui";
import { History } from "../../history/History";
import { VerdictStatus } from "../../protection/VerdictStatus";

type InstanceFull = Schema<"InstanceFull">;
type Props = { instance: InstanceRow; details: InstanceFull };

const MIGRATION_POLL_INTERVAL_MS = 1000;
const DETAILS_POLL_INTERVAL_MS = 10_000;
/** The panels are placed side by side only if each gets this many pixels. */
const MIN_PANEL_WIDTH = 420;

const MIGRATION_PHASE_LABELS: Record<string, string> = {
  waiting: "Waiting for a member",
  copying: "Copying",
  stopping: "Stopping the guest",
  down: "Copying the last changes",
};

function Migration({ instance }: { instance: InstanceRow }) {
  const { name, project, location, moving_to } = instance;
  // Read the list, because a request for the single migration would fail with "not found" once it ends.
  const migration = useList("/1.0/migrations", { project }, { every: MIGRATION_POLL_INTERVAL_MS }).data?.find(
    (candidate) => candidate.instance === name,
  );
  return (
    <Notice
      title={`Migrating from ${location} to ${moving_to || "another member"}`}
      action={<ActionButton compact action={cancelMove} target={instance} />}
    >
      {migration && (
        <Progress
          text={[MIGRATION_PHASE_LABELS[migration.status] ?? migration.status, migration.progress]
            .filter(Boolean)
            .join(": ")}
        />
      )}
    </Notice>
  );
}

function Details({ instance, details }: Props) {
  const { project, status, tags } = instance;
  const profiles = details.profiles.map((name, index) => (
    <Fragment key={name}>
      {index > 0 && ", "}
      <Link to={href(["profiles", name], { project })}>{name}</Link>
    </Fragment>
  ));
  const osInfo = details.state.os_info;
  return (
    <Panel title="Details">
      <Facts
        items={[
          ["Project", project],
          ["Image", instance.image],
          osInfo && ["System", `${osInfo.os} ${osInfo.os_version}, kernel ${osInfo.kernel_version}`],
          ["Architecture", details.architecture],
          ["Profiles", profiles.length > 0 && profiles],
          tags.length > 0 && ["Tags", tags.join(", ")],
          ["Created", <Time key="created" value={details.created_at} />],
          status !== "Stopped" && ["Started", <Time key="started" value={details.state.started_at} />],
        ]}
      />
    </Panel>
  );
}

function Resources({ instance: { usage, limits_cpu, limits_memory }, details: { state, expanded_devices } }: Props) {
  const rootDevice = Object.entries(expanded_devices).find(([, device]) => device.path === "/");
  const disk = state.disk[rootDevice?.[0] ?? ""];
  return (
    <Panel title="Resources">
      <Facts
        items={[
          ["CPUs", limits_cpu || "Default"],
          ["Memory limit", limits_memory || "Default"],
          ["Root disk", rootDevice && `${rootDevice[1].size ?? "Default size"} in pool ${rootDevice[1].pool}`],
          state.processes > 0 && ["Processes", count(state.processes)],
        ]}
      />
      {typeof usage?.memory === "number" && (
        <Meter label="Memory" value={usage.memory} max={usage.memory_total} format={bytes} />
      )}
      {disk && disk.usage > 0 && <Meter label="Root disk" value={disk.usage} max={disk.total || null} format={bytes} />}
    </Panel>
  );
}

function Addresses({ details }: Props) {
  const interfaces = Object.entries(details.state.network).filter(([, { type }]) => type !== "loopback");
  const renderAddresses = ({ addresses, hwaddr }: Schema<"Interface">) => (
    <div className="stack tight">
      {addresses
        .filter(({ scope }) => scope === "global")
        .map(({ address, netmask }) => (
          <span key={address} className="row">
            <Text mono>{`${address}/${netmask}`}</Text>
            <CopyButton text={address} label={`Copy ${address}`} />
          </span>
        ))}
      <Text mono muted>
        {hwaddr}
      </Text>
    </div>
  );
  return (
    <Panel title="Addresses">
      {interfaces.length > 0 ? (
        <Facts items={interfaces.map(([name, nic]) => [name, renderAddresses(nic)])} />
      ) : (
        <p className="muted">
          {details.status === "Running"
            ? "The guest reports no interface."
            : "Addresses are shown while the guest runs."}
        </p>
      )}
    </Panel>
  );
}

/** Shows where the instance runs, and the server's verdicts (ratings) on its failover, standby copy and backups. */
function Placement({ instance, details: { placement } }: Props) {
  const { location, standbys, backup, protection, usage } = instance;
  const ageSeconds = usage?.standby_age;
  const mayViewMembers = useAccess().can("inspect");
  const member = mayViewMembers ? <Link to={href(["members", location])}>{location}</Link> : location;
  const placementReason = placement && [placement.message, placement.reason].filter(Boolean).join(": ");
  return (
    <Panel title="Placement and protection">
      <Facts
        items={[
          location !== "none" && ["Member", member],
          location !== "none" && placementReason && ["Why here", placementReason],
          ["Failover", <VerdictStatus key="failover" explained verdict={protection.failover} />],
          ["Standby copy", <VerdictStatus key="standby" explained verdict={protection.standby} />],
          standbys.length > 0 && ["Copies on", standbys.join(", ")],
          typeof ageSeconds === "number" && ["Age of the copy", duration(ageSeconds)],
          ["Backup", <VerdictStatus key="backup" explained verdict={protection.backup} />],
          backup && ["Last good backup", <Time key="time" value={backup.last_success} />],
        ]}
      />
    </Panel>
  );
}

export function Summary({ instance }: { instance: InstanceRow }) {
  const { name, project, error } = instance;
  const query = useRequest<InstanceFull>(
    { method: "get", url: urlOf("/1.0/instances/{name}", { name, project, recursion: 1 }) },
    { every: DETAILS_POLL_INTERVAL_MS },
  );
  const details = query.data;
  const warnings = [...(details?.state.standby_warnings ?? []), details?.backup_warning ?? ""].filter(Boolean);
  return (
    <>
      {error && <Notice tone={instance.status === "Error" ? "bad" : "warning"}>{capitalize(error)}</Notice>}
      {instance.activity === "moving" && <Migration instance={instance} />}
      {warnings.map((warning) => (
        <Notice key={warning} tone="warning">
          {capitalize(warning)}
        </Notice>
      ))}
      <Loaded query={query}>
        {(details) => (
          <Columns min={MIN_PANEL_WIDTH}>
            <div className="stack">
              <Details instance={instance} details={details} />
              <Addresses instance={instance} details={details} />
            </div>
            <div className="stack">
              <Placement instance={instance} details={details} />
              <Resources instance={instance} details={details} />
            </div>
          </Columns>
        )}
      </Loaded>
      <History source={(range) => request("get", "/1.0/instances/{name}/history", { name, project, range })} />
    </>
  );
}
