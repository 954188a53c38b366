// Links, quota meters and action lists that the project pages share.
import { deleteProject, renameProject, type TenantResources } from "../../actions/catalog/project";
import { type Schema, useAccess, useGet, useList } from "../../api";
import { Badge, bytes, count, href, Meter, withoutFalsy } from "../../ui";

export const projectActions = [renameProject, deleteProject];

export const projectHref = ({ name }: { name: string }) => href(["projects", name]);

export function RestrictionBadge({ project }: { project: Schema<"Project"> }) {
  return project.config.restricted === "true" ? <Badge tone="info">Restricted</Badge> : <Badge>Unrestricted</Badge>;
}

/**
 * Returns the names of the pools and networks that a new tenant can be given, or `undefined` while they load. The pools
 * and networks that the default profile uses come first.
 */
export function useTenantResources(): TenantResources | undefined {
  const { can } = useAccess();
  const scope = { project: "default" };
  // "tenancy" is the right to manage restricted projects. The right to view the project "default" is needed as well.
  const options = { enabled: can("tenancy") && can("view", "default") };
  const profile = useGet("/1.0/profiles/{name}", { name: "default", ...scope }, options);
  const pools = useList("/1.0/storage-pools", {}, options);
  const networks = useList("/1.0/networks", scope, options);
  if (options.enabled && [profile, pools, networks].some(({ data, error }) => !data && !error)) return undefined;
  const devices = Object.values(profile.data?.devices ?? {});
  const usableNetworks = networks.data?.filter(({ managed, type }) => managed && type !== "physical");
  const distinctNames = (key: string, objects: { name: string }[] = []) => [
    ...new Set(withoutFalsy([...devices.map((device) => device[key]), ...objects.map(({ name }) => name)])),
  ];
  return { pools: distinctNames("pool", pools.data), networks: distinctNames("network", usableNetworks) };
}

const RESOURCE_LABELS: Record<string, string> = {
  instances: "Instances",
  containers: "Containers",
  "virtual-machines": "Virtual machines",
  cpu: "CPUs",
  memory: "Memory",
  disk: "Disk",
  images: "Images",
  snapshots: "Snapshots",
  backups: "Backup files",
  networks: "Networks",
  processes: "Processes",
  traffic: "Traffic this month",
};

/**
 * Returns the usage and limit of each resource of a project. The resources in `RESOURCE_LABELS` come first, in that
 * order, followed by the disk space in individual pools and the addresses on individual uplink networks.
 */
export function resourcesOf({ resources }: Schema<"ProjectState">) {
  return [...new Set([...Object.keys(RESOURCE_LABELS), ...Object.keys(resources)])].flatMap((name) => {
    const label =
      RESOURCE_LABELS[name] ??
      name.replace(/^disk\./, "Disk in pool ").replace(/^networks\.uplink_ips\.ip(v.)\./, "IP$1 addresses on ");
    const format = /^(memory|images|traffic|disk)/.test(name) ? bytes : (value: number) => count(value);
    const resource = resources[name];
    return resource
      ? [{ name, label, format, value: resource.Usage, max: resource.Limit < 0 ? undefined : resource.Limit }]
      : [];
  });
}

/** A table cell with the usage of one quota. The project's state is requested only if that quota is set. */
export function Quota({ project, resource }: { project: Schema<"Project">; resource: string }) {
  const enabled = Boolean(project.config[`limits.${resource}`]);
  const { data } = useGet("/1.0/projects/{name}/state", { name: project.name }, { enabled });
  const usage = data && resourcesOf(data).find(({ name }) => name === resource);
  if (!enabled) return <span className="muted">No limit</span>;
  // `inline` selects the compact meter for table cells; "with limit" makes it show the limit beside the value.
  return usage && <Meter {...usage} inline="with limit" />;
}
