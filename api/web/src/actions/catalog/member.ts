// Actions on cluster members and member groups.
//
// In an action, `need` is the required permission. The action is hidden unless `applies` returns true, and `blocked`
// returns the reason why it cannot run. `initial` and `fields` describe its form. `command` returns the arguments of
// the equivalent `basalt` command, `done` the notification after success, `reveal` a secret to show once, and `next`
// the page to open afterwards. In a confirmation, `lost` lists the data that is destroyed, and `typed` requires the
// user to type the object's name. A test uses `example` to compare the action's requests with those of its command.
import { LogOut, Pencil, Plus, Scale, ShieldAlert, Trash2, Undo2 } from "lucide-react";
import { actionsOn, flag, href, request } from "../define.ts";

/** The member that an action applies to. */
export interface MemberTarget {
  name: string;
  status: string;
  fenced?: boolean | undefined;
}

const action = actionsOn<MemberTarget>();
const exampleMember = { name: "node2", status: "Online" };
/** `plan` is the migration plan that the dialog shows, as JSON. */
const stateRequest = ({ name }: MemberTarget, action: string, plan: string, mode = "") =>
  request(
    "post",
    "/1.0/cluster/members/{name}/state",
    { name },
    { action, mode, ...(plan && { plan: JSON.parse(plan) }) },
  );

export const evacuateMember = action({
  label: "Evacuate",
  icon: LogOut,
  need: "cluster",
  applies: ({ status }) => status === "Online",
  initial: () => ({ mode: "", plan: "" }),
  fields: () => [
    {
      name: "mode",
      label: "Instances",
      placeholder: "As their key cluster.evacuate says",
      options: [
        { value: "migrate", label: "Migrate all" },
        { value: "stop", label: "Stop all" },
        { value: "force-stop", label: "Force all to stop" },
      ],
      help: "The member takes no new instances until it is restored.",
    },
  ],
  request: (member, { mode, plan }) => stateRequest(member, "evacuate", plan, mode),
  command: ({ name }, { mode }) => ["cluster", "evacuate", name, flag("action", mode)],
  done: ({ name }) => `Evacuated ${name}`,
  example: { target: exampleMember, input: { mode: "stop" } },
});

export const restoreMember = action({
  label: "Restore",
  icon: Undo2,
  need: "cluster",
  applies: ({ status }) => status === "Evacuated",
  initial: () => ({ plan: "" }),
  confirm: () => ({ text: "Its instances return, and it takes new ones again." }),
  request: (member, { plan }) => stateRequest(member, "restore", plan),
  command: ({ name }) => ["cluster", "restore", name],
  done: ({ name }) => `Restored ${name}`,
  example: { target: { ...exampleMember, status: "Evacuated" } },
});

export const fenceMember = action({
  label: "Fence",
  icon: ShieldAlert,
  need: "cluster",
  danger: true,
  blocked: ({ status, fenced }) =>
    fenced ? "It is fenced already" : status === "Online" && "Only for a member that is offline",
  initial: () => ({ plan: "" }),
  confirm: () => ({
    text: "Power the host off first: an instance that still runs there would then run twice.",
    lost: ["What each instance has written since its last standby copy"],
    typed: true,
  }),
  request: (member, { plan }) => stateRequest(member, "fence", plan),
  command: ({ name }) => ["cluster", "fence", name, "--confirm"],
  done: ({ name }) => `Fenced ${name}`,
  example: { target: { ...exampleMember, status: "Offline" } },
});

export const renameMember = action({
  label: "Rename",
  icon: Pencil,
  need: "cluster",
  initial: ({ name }: MemberTarget) => ({ server_name: name }),
  fields: () => [{ name: "server_name", label: "New name", required: true }],
  request: ({ name }, input) => request("post", "/1.0/cluster/members/{name}", { name }, input),
  command: ({ name }, { server_name }) => ["cluster", "rename", name, server_name],
  done: (_, { server_name }) => `Renamed the member to ${server_name}`,
  next: (_, { server_name }) => href(["members", server_name]),
  example: { target: exampleMember, input: { server_name: "node4" } },
});

export const removeMember = action({
  label: "Remove",
  icon: Trash2,
  need: "cluster",
  danger: true,
  initial: () => ({ force: false }),
  fields: () => [{ name: "force", label: "Force", help: "For a host that will not return, with all that is on it." }],
  confirm: (_, { force }) => ({
    text: "The host leaves the cluster. Without force, it must have no instances and no volumes.",
    lost: [force && "Its instances and volumes", force && "Images that only it has"],
    typed: true,
  }),
  request: ({ name }, { force }) =>
    request("delete", "/1.0/cluster/members/{name}", { name, force: force ? "1" : undefined }),
  command: ({ name }, { force }) => ["cluster", "remove", name, flag("force", force)],
  done: ({ name }) => `Removed ${name}`,
  next: () => "/members",
  example: { target: exampleMember, input: { force: true } },
});

export const addMember = actionsOn<object>()({
  label: "Add member",
  icon: Plus,
  need: "cluster",
  initial: () => ({ server_name: "" }),
  fields: () => [
    { name: "server_name", label: "Name", required: true, help: "This creates a join token for one host." },
  ],
  request: (_, input) => request("post", "/1.0/cluster/members", {}, input),
  command: (_, { server_name }) => ["cluster", "token", server_name],
  done: (_, { server_name }) => `Created a join token for ${server_name}`,
  reveal: ({ metadata }, _, { server_name }) => {
    const { fingerprint, addresses, secret, expiresAt } = Object(metadata);
    const token = btoa(JSON.stringify({ server_name, fingerprint, addresses, secret, expires_at: expiresAt }));
    return { label: "command", value: `basalt cluster join ${token}`, note: "Run it as root on the new host." };
  },
  example: { target: {}, input: { server_name: "node4" } },
});

export const rebalance = actionsOn<object>()({
  label: "Rebalance",
  icon: Scale,
  need: "cluster",
  initial: () => ({ plan: "" }),
  confirm: () => ({ text: "Migrates running instances from members that are loaded much more than others." }),
  /** `plan` is the list of migrations that the dialog shows, as JSON. */
  request: (_, { plan }) =>
    request("post", "/1.0/cluster/rebalance", {}, plan ? { plan: JSON.parse(plan) } : undefined),
  command: () => ["cluster", "rebalance"],
  done: () => "Rebalanced the cluster",
  example: { target: {} },
});

export const createMemberGroup = actionsOn<object>()({
  label: "Create group",
  icon: Plus,
  need: "cluster",
  initial: () => ({ name: "", description: "" }),
  fields: () => [
    { name: "name", label: "Name", required: true, help: "Add members to it in their configuration." },
    { name: "description", label: "Description" },
  ],
  request: (_, input) => request("post", "/1.0/cluster/groups", {}, input),
  command: (_, { name, description }) => ["cluster", "group", "create", name, flag("description", description)],
  done: (_, { name }) => `Created the group ${name}`,
  example: { target: {}, input: { name: "fast" } },
});

export const deleteMemberGroup = actionsOn<{ name: string }>()({
  label: "Delete",
  icon: Trash2,
  need: "cluster",
  danger: true,
  confirm: () => ({ text: "The group must have no members." }),
  request: ({ name }) => request("delete", "/1.0/cluster/groups/{name}", { name }),
  command: ({ name }) => ["cluster", "group", "delete", name],
  done: ({ name }) => `Deleted the group ${name}`,
  example: { target: { name: "fast" } },
});
