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

type Full = Schema<"InstanceFull">;
type Props = { instance: InstanceRow; full: Full };

const PHASES: Record<string, string> = {
  waiting: "Waiting for a member",
  copying: "Copying",
  stopping: "Stopping the guest",
  down: "Copying the last changes",
};

function Migration({ instance }: { instance: InstanceRow }) {
  const { name, project, location, moving_to } = instance;
  // From the list: the migration itself would be "not found" when it ends.
  const data = useList("/1.0/migrations", { project }, { every: 1000 }).data?.find((one) => one.instance === name);
  return (
    <Notice
      title={`Migrating from ${location} to ${moving_to || "another member"}`}
      action={<ActionButton compact action={cancelMove} target={instance} />}
    >
      {data && <Progress text={[PHASES[data.status] ?? data.status, data.progress].filter(Boolean).join(": ")} />}
    </Notice>
  );
}

function Details({ instance, full }: Props) {
  const { project, status, tags } = instance;
  const profiles = full.profiles.map((name, index) => (
    <Fragment key={name}>
      {index > 0 && ", "}
      <Link to={href(["profiles", name], { project })}>{name}</Link>
    </Fragment>
  ));
  const system = full.state.os_info;
  return (
    <Panel title="Details">
      <Facts
        items={[
          ["Project", project],
          ["Image", instance.image],
          system && ["System", `${system.os} ${system.os_version}, kernel ${system.kernel_version}`],
          ["Architecture", full.architecture],
          ["Profiles", profiles.length > 0 && profiles],
          tags.length > 0 && ["Tags", tags.join(", ")],
          ["Created", <Time key="created" value={full.created_at} />],
          status !== "Stopped" && ["Started", <Time key="started" value={full.state.started_at} />],
        ]}
      />
    </Panel>
  );
}

function Resources({ instance: { usage, limits_cpu, limits_memory }, full: { state, expanded_devices } }: Props) {
  const root = Object.entries(expanded_devices).find(([, device]) => device.path === "/");
  const disk = state.disk[root?.[0] ?? ""];
  return (
    <Panel title="Resources">
      <Facts
        items={[
          ["CPUs", limits_cpu || "Default"],
          ["Memory limit", limits_memory || "Default"],
          ["Root disk", root && `${root[1].size ?? "Default size"} in pool ${root[1].pool}`],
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

function Addresses({ full }: Props) {
  const interfaces = Object.entries(full.state.network).filter(([, { type }]) => type !== "loopback");
  const addresses = ({ addresses, hwaddr }: Schema<"Interface">) => (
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
        <Facts items={interfaces.map(([name, one]) => [name, addresses(one)])} />
      ) : (
        <p className="muted">
          {full.status === "Running" ? "The guest reports no interface." : "Addresses are shown while the guest runs."}
        </p>
      )}
    </Panel>
  );
}

function Placement({ instance, full: { placement } }: Props) {
  const { location, standbys, backup, protection, usage } = instance;
  const age = usage?.standby_age;
  const member = useAccess().can("inspect") ? <Link to={href(["members", location])}>{location}</Link> : location;
  const why = placement && [placement.message, placement.reason].filter(Boolean).join(": ");
  return (
    <Panel title="Placement and protection">
      <Facts
        items={[
          location !== "none" && ["Member", member],
          location !== "none" && why && ["Why here", why],
          ["Failover", <VerdictStatus key="failover" explained verdict={protection.failover} />],
          ["Standby copy", <VerdictStatus key="standby" explained verdict={protection.standby} />],
          standbys.length > 0 && ["Copies on", standbys.join(", ")],
          typeof age === "number" && ["Age of the copy", duration(age)],
          ["Backup", <VerdictStatus key="backup" explained verdict={protection.backup} />],
          backup && ["Last good backup", <Time key="time" value={backup.last_success} />],
        ]}
      />
    </Panel>
  );
}

export function Summary({ instance }: { instance: InstanceRow }) {
  const { name, project, error } = instance;
  const query = useRequest<Full>(
    { method: "get", url: urlOf("/1.0/instances/{name}", { name, project, recursion: 1 }) },
    { every: 10_000 },
  );
  const full = query.data;
  const warnings = [...(full?.state.standby_warnings ?? []), full?.backup_warning ?? ""].filter(Boolean);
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
        {(full) => (
          <Columns min={420}>
            <div className="stack">
              <Details instance={instance} full={full} />
              <Addresses instance={instance} full={full} />
            </div>
            <div className="stack">
              <Placement instance={instance} full={full} />
              <Resources instance={instance} full={full} />
            </div>
          </Columns>
        )}
      </Loaded>
      <History source={(range) => request("get", "/1.0/instances/{name}/history", { name, project, range })} />
    </>
  );
}
