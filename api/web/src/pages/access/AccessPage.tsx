// The Access page, with tabs for identities, groups, API tokens, logins and identity provider groups.
//
// `can` tests a permission: "tenancy" is the right to manage tenants, and "inspect" the right to view the cluster. The
// `target` of an action is the object that it applies to, and is empty for an action that creates an object.
// `withCommand` also shows the equivalent `basalt` command. `fill` makes a table take the rest of the page's height.
import { Link2, User, Users } from "lucide-react";
import { ActionButton, ActionMenu } from "../../actions";
import {
  addClient,
  createGroup,
  deleteProviderGroup,
  extendProviderGroup,
  inviteUser,
  mapProviderGroup,
} from "../../actions/catalog/access";
import { useAccess, useList } from "../../api";
import { Empty, Page, Table, Tabs } from "../../ui";
import { describePermission, groupActions, groupHref } from "./common";
import { Identities, Logins, Tokens } from "./tables";

export default function AccessPage() {
  const { can, hasExtension } = useAccess();
  const actions = (
    <>
      <ActionButton action={createGroup} target={{}} />
      <ActionButton action={inviteUser} target={{}} variant="primary" />
    </>
  );
  return (
    <Page
      title="Access"
      description="Identities belong to groups, and groups have roles on projects or on the server."
      actions={actions}
    >
      <Tabs
        tabs={[
          { id: "identities", label: "Identities", content: <UsersAndClients /> },
          { id: "groups", label: "Groups", content: <Groups /> },
          hasExtension("auth_api_tokens") && { id: "tokens", label: "API tokens", content: <Tokens /> },
          hasExtension("auth_logins") && { id: "logins", label: "Logins", content: <Logins all={can("tenancy")} /> },
          can("inspect") && { id: "provider", label: "Provider groups", content: <ProviderGroups /> },
        ]}
      />
    </Page>
  );
}

function UsersAndClients() {
  const query = useList("/1.0/auth/identities", {});
  // Identities with the method "bearer" are API tokens, which have a tab of their own.
  const data = query.data?.filter((identity) => identity.authentication_method !== "bearer");
  return (
    <Identities
      fill
      rows={{ ...query, data }}
      toolbar={<ActionButton action={addClient} target={{}} />}
      empty={
        <Empty
          icon={User}
          title="No identities yet"
          action={<ActionButton action={inviteUser} target={{}} withCommand />}
        >
          Users and client certificates are listed here.
        </Empty>
      }
    />
  );
}

function Groups() {
  return (
    <Table
      fill
      label="groups"
      rows={useList("/1.0/auth/groups", {})}
      rowKey={({ name }) => name}
      sort="name"
      to={groupHref}
      menu={(group) => <ActionMenu compact actions={groupActions} target={group} />}
      empty={
        <Empty
          icon={Users}
          title="No groups yet"
          action={<ActionButton action={createGroup} target={{}} withCommand />}
        >
          A group gives its members roles.
        </Empty>
      }
      columns={[
        { title: "Name", value: ({ name }) => name, grow: 1 },
        {
          title: "Roles",
          value: ({ permissions }) => permissions.map(describePermission).join(", "),
          width: 160,
          grow: 3,
        },
        {
          title: "Members",
          value: ({ identities }) => Object.values(identities).flat().length,
          width: 96,
          align: "end",
          hideRank: 1,
        },
        { title: "Description", value: ({ description }) => description, grow: 2, hideRank: 2 },
      ]}
    />
  );
}

function ProviderGroups() {
  const query = useList("/1.0/auth/identity-provider-groups", {});
  const hasMappings = Boolean(query.data?.length);
  const createButton = <ActionButton action={mapProviderGroup} target={{}} withCommand={!hasMappings} />;
  return (
    <Table
      fill
      label="provider groups"
      rows={query}
      rowKey={({ name }) => name}
      sort="name"
      toolbar={hasMappings && createButton}
      menu={(group) => <ActionMenu compact actions={[extendProviderGroup, deleteProviderGroup]} target={group} />}
      empty={
        <Empty icon={Link2} title="No provider groups are mapped" action={createButton}>
          With single sign-on, a user's groups at the identity provider can decide the groups here.
        </Empty>
      }
      columns={[
        { title: "At the provider", id: "name", value: ({ name }) => name },
        { title: "Groups", value: ({ groups }) => groups.join(", "), width: 180 },
      ]}
    />
  );
}
