// Actions on projects, and the creation of a tenant: a restricted project with quotas, a group and a first user.
//
// An action declares a form, the API requests that the form sends, and the equivalent `basalt` command line (`command`,
// preceded by the commands in `before`). Its functions get the object that is acted on, and the values of the form.
// `need` is the required right; `tenancy` is the right to manage restricted projects. `done` is the message after
// success, `next` the page to open then, and `reveal` a secret from the response to show once. `example` is the input
// for a test.
//
// In a field, `half` means half the width, `free` allows values that are not in `options`, `key` is the field's name in
// the server's errors, and `entity` is the kind of object whose configuration keys are offered.
import { Pencil, Plus, Trash2, UserPlus } from "lucide-react";
import { parseBytes } from "../../ui/format.ts";
import { actionsOn, flag, href, keyValueArgs, request, withoutEmptyValues } from "../define.ts";
import { invitationSecret, PROJECT_ROLES, permission } from "./access.ts";

const projectHref = (name: string) => href(["projects", name]);
const configFlags = (config: Record<string, string>) => keyValueArgs(config).map((pair) => flag("config", pair));
const NO_KEYS: Record<string, string> = {};

export const createProject = actionsOn<object>()({
  label: "Create project",
  icon: Plus,
  need: "tenancy",
  initial: () => ({ name: "", description: "", config: NO_KEYS }),
  fields: () => [
    { name: "name", label: "Name", required: true, help: "Its default profile starts without a disk and a network." },
    { name: "description", label: "Description" },
    { name: "config", label: "Configuration", entity: "project" },
  ],
  request: (_, input) => request("post", "/1.0/projects", {}, { ...input, config: withoutEmptyValues(input.config) }),
  command: (_, { name, description, config }) => [
    "project",
    "create",
    name,
    flag("description", description),
    ...configFlags(withoutEmptyValues(config)),
  ],
  done: (_, { name }) => `Created project ${name}`,
  next: (_, { name }) => projectHref(name),
  example: { target: {}, input: { name: "lab", config: { "limits.instances": "5" } } },
});

/**
 * The pools and networks that a tenant can be given, each with the preferred one first. Empty if the user may not list
 * them.
 */
export interface TenantResources {
  pools: string[];
  networks: string[];
}

function initialTenantInput({ pools, networks }: TenantResources) {
  const quotas = { instances: "10", snapshots: "20", cpu: "", memory: "", disk: "", traffic: "" };
  return {
    name: "",
    user: "",
    role: "operator",
    pool: pools[0] ?? "",
    network: networks[0] ?? "",
    images: false,
    ...quotas,
  };
}

type TenantInput = ReturnType<typeof initialTenantInput>;

function projectConfig({ instances, snapshots, cpu, memory, disk, traffic, network, images }: TenantInput) {
  return withoutEmptyValues({
    restricted: "true",
    "restricted.snapshots": "allow",
    "restricted.networks.access": network,
    "features.images": images ? "false" : "",
    "limits.instances": instances,
    "limits.snapshots": snapshots,
    "limits.cpu": cpu,
    "limits.memory": memory,
    "limits.disk": disk,
    "limits.traffic": traffic,
  });
}

/**
 * Divides a quota equally among the instances. The share is kept between `minMib` and `maxMib`, but never exceeds the
 * quota. Returns a size such as `1GiB`, or "" if there is no quota.
 */
function instanceShare(quota: string, { instances }: TenantInput, minMib: number, maxMib: number): string {
  const quotaMib = (parseBytes(quota) ?? 0) / 2 ** 20;
  const shareMib = Math.floor(Math.min(quotaMib, maxMib, Math.max(minMib, quotaMib / (Number(instances) || 1))));
  return shareMib === 0 ? "" : shareMib % 1024 === 0 ? `${shareMib / 1024}GiB` : `${shareMib}MiB`;
}

const memoryShareOf = (tenant: TenantInput) => instanceShare(tenant.memory, tenant, 256, 1024);
const diskShareOf = (tenant: TenantInput) => instanceShare(tenant.disk, tenant, 2048, 10_240);
const shareHelp = (size: string) => size && `Each instance gets ${size}, unless it asks for another size.`;

/**
 * Under a quota, each instance must declare its limits. The default profile sets them, so that a launch without options
 * works.
 */
function defaultProfile(tenant: TenantInput) {
  const { cpu, pool, network } = tenant;
  const root = withoutEmptyValues({ type: "disk", path: "/", pool, size: diskShareOf(tenant) });
  return {
    config: withoutEmptyValues({ "limits.cpu": cpu && "1", "limits.memory": memoryShareOf(tenant) }),
    devices: { root, ...(network && { eth0: { type: "nic", network } }) },
  };
}

const userOf = ({ name, user }: TenantInput) => user || name;
const quotaField = { half: true, placeholder: "No limit" };

export const createTenant = actionsOn<TenantResources>()({
  label: "Create tenant",
  icon: UserPlus,
  need: "tenancy",
  extension: "auth_local_users",
  wide: true,
  initial: initialTenantInput,
  fields: ({ pools, networks }, tenant) => [
    { name: "name", label: "Name", required: true, half: true, help: "Of its restricted project and its group." },
    {
      name: "user",
      label: "First user",
      half: true,
      placeholder: tenant.name,
      help: "You get an invitation link for this user.",
    },

    {
      name: "role",
      label: "Role",
      half: true,
      options: PROJECT_ROLES.map(({ value }) => value),
      help: PROJECT_ROLES.find(({ value }) => value === tenant.role)?.label ?? "",
    },
    { name: "pool", label: "Storage pool", required: true, half: true, options: pools, free: pools.length === 0 },
    {
      name: "network",
      label: "Network",
      half: true,
      options: networks,
      free: networks.length === 0,
      required: true,
    },
    {
      name: "images",
      label: "Share default images",
      half: true,
      help: "The tenant can then launch all images of the default project, also private ones, but not upload or publish its own. Needs an administrator.",
    },
    { ...quotaField, name: "instances", label: "Instances in all", key: "limits.instances" },
    { ...quotaField, name: "snapshots", label: "Snapshots in all", key: "limits.snapshots" },
    { ...quotaField, name: "cpu", label: "CPUs in all", key: "limits.cpu" },
    {
      ...quotaField,
      name: "memory",
      label: "Memory in all",
      help: shareHelp(memoryShareOf(tenant)),
      key: "limits.memory",
      placeholder: "No limit, or 16GiB",
    },
    {
      ...quotaField,
      name: "disk",
      label: "Disk space in all",
      help: shareHelp(diskShareOf(tenant)),
      key: "limits.disk",
      placeholder: "No limit, or 200GiB",
    },
    {
      ...quotaField,
      name: "traffic",
      label: "Traffic per month",
      key: "limits.traffic",
      placeholder: "No limit, or 1TiB",
    },
  ],
  request: (_, tenant) => [
    request("post", "/1.0/projects", {}, { name: tenant.name, config: projectConfig(tenant) }),
    request("patch", "/1.0/profiles/{name}", { name: "default", project: tenant.name }, defaultProfile(tenant)),
    request("post", "/1.0/auth/groups", {}, { name: tenant.name, permissions: [permission(tenant.name, tenant.role)] }),
    request("post", "/1.0/auth/identities/local", {}, { name: userOf(tenant), groups: [tenant.name] }),
  ],
  before: (_, tenant) => [
    ["project", "create", tenant.name, ...configFlags(projectConfig(tenant))],
    // A raw query sets the keys and both devices in one request, as the console does.
    [
      "query",
      "-X",
      "PATCH",
      `/1.0/profiles/default?project=${encodeURIComponent(tenant.name)}`,
      flag("data", JSON.stringify(defaultProfile(tenant))),
    ],
    ["auth", "group", "create", tenant.name, flag("role", tenant.role), flag("project", tenant.name)],
  ],
  command: (_, tenant) => ["auth", "user", "create", userOf(tenant), flag("group", tenant.name)],
  done: (_, { name }) => `Created tenant ${name}`,
  reveal: (link, _, tenant) => invitationSecret(link, userOf(tenant)),
  example: {
    target: { pools: ["default"], networks: ["basaltbr0"] },
    input: { name: "acme", memory: "16GiB", images: true },
  },
});

const onProject = actionsOn<{ name: string }>();

export const renameProject = onProject({
  label: "Rename",
  icon: Pencil,
  need: "tenancy",
  applies: ({ name }) => name !== "default",
  initial: ({ name }: { name: string }) => ({ name }),
  fields: () => [{ name: "name", label: "New name", required: true }],
  request: ({ name }, input) => request("post", "/1.0/projects/{name}", { name }, input),
  command: ({ name }, input) => ["project", "rename", name, input.name],
  done: (_, { name }) => `Renamed the project to ${name}`,
  // The empty `project` parameter resets the console's selected project, which may have been the old name.
  next: (_, { name }) => `${projectHref(name)}?project=`,
  example: { target: { name: "lab" }, input: { name: "lab2" } },
});

export const deleteProject = onProject({
  label: "Delete",
  icon: Trash2,
  need: "tenancy",
  danger: true,
  title: ({ name }) => `Delete project ${name}`,
  applies: ({ name }) => name !== "default",
  initial: () => ({ force: false }),
  fields: () => [
    { name: "force", label: "Also delete everything in it", help: "Otherwise, the project must be empty." },
  ],
  confirm: (_, { force }) => ({
    text: "Its groups and users are kept, without their roles in this project.",
    lost: ["The project's configuration", force && "All its instances, volumes, images, networks and profiles"],
    // The user must type the name of the project to confirm.
    typed: true,
  }),
  request: ({ name }, { force }) => {
    const deleteRequest = request("delete", "/1.0/projects/{name}", { name });
    return force ? { ...deleteRequest, url: `${deleteRequest.url}?force=1` } : deleteRequest;
  },
  command: ({ name }, { force }) => ["project", "delete", name, flag("force", force)],
  done: ({ name }) => `Deleted project ${name}`,
  next: () => "/projects?project=",
  example: { target: { name: "lab" } },
});
