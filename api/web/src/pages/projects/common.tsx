import { deleteProject, type Offering, renameProject } from "../../actions/catalog/project";
import { type Schema, useAccess, useGet, useList } from "../../api";
import { Badge, bytes, count, href, Meter, present } from "../../ui";

export const projectActions = [renameProject, deleteProject];

export const projectHref = ({ name }: { name: string }) => href(["projects", name]);

export function Kind({ project }: { project: Schema<"Project"> }) {
  return project.config.restricted === "true" ? <Badge tone="info">Restricted</Badge> : <Badge>Unrestricted</Badge>;
}

/** Pools and networks for a tenant, those of the default profile first; `undefined` while they load. */
export function useOffering(): Offering | undefined {
  const { can } = useAccess();
  const [scope, options] = [{ project: "default" }, { enabled: can("tenancy") && can("view", "default") }];
  const profile = useGet("/1.0/profiles/{name}", { name: "default", ...scope }, options);
  const pools = useList("/1.0/storage-pools", {}, options);
  const networks = useList("/1.0/networks", scope, options);
  if (options.enabled && [profile, pools, networks].some(({ data, error }) => !data && !error)) return undefined;
  const devices = Object.values(profile.data?.devices ?? {});
  const usable = networks.data?.filter(({ managed, type }) => managed && type !== "physical");
  const names = (key: string, all: { name: string }[] = []) => [
    ...new Set(present([...devices.map((device) => device[key]), ...all.map(({ name }) => name)])),
  ];
  return { pools: names("pool", pools.data), networks: names("network", usable) };
}

const LABELS: Record<string, string> = {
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

/** The resources in the order of the list above, and then those of single pools and uplinks. */
export function resourcesOf({ resources }: Schema<"ProjectState">) {
  return [...new Set([...Object.keys(LABELS), ...Object.keys(resources)])].flatMap((name) => {
    const label =
      LABELS[name] ??
      name.replace(/^disk\./, "Disk in pool ").replace(/^networks\.uplink_ips\.ip(v.)\./, "IP$1 addresses on ");
    const format = /^(memory|images|traffic|disk)/.test(name) ? bytes : (value: number) => count(value);
    const resource = resources[name];
    return resource
      ? [{ name, label, format, value: resource.Usage, max: resource.Limit < 0 ? undefined : resource.Limit }]
      : [];
  });
}

/** A cell with one quota. Only projects that have it are asked for their state. */
export function Quota({ project, resource }: { project: Schema<"Project">; resource: string }) {
  const enabled = Boolean(project.config[`limits.${resource}`]);
  const { data } = useGet("/1.0/projects/{name}/state", { name: project.name }, { enabled });
  const found = data && resourcesOf(data).find(({ name }) => name === resource);
  if (!enabled) return <span className="muted">No limit</span>;
  return found && <Meter {...found} inline="with limit" />;
}
