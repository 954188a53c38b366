// The page of an authorization group: its roles and the identities in it. The API calls a role an `entitlement`, and a
// role together with the object that it applies to a `permission`. The `target` of an action is the object that it acts
// on, and its `preset` overrides the initial values of its form.
import { ActionButton, ActionMenu } from "../../actions";
import { grantRole, inviteUser, revokeRole } from "../../actions/catalog/access";
import { useGet, useList } from "../../api";
import { capitalize, Empty, Loaded, Page, Panel, Table, Text, useParam } from "../../ui";
import { describePermission, groupActions, scopeLabelOf } from "./common";
import { Identities } from "./tables";

export default function GroupPage() {
  const name = useParam("name");
  const query = useGet("/1.0/auth/groups/{name}", { name });
  const identities = useList("/1.0/auth/identities", {});
  const groupMembers = { ...identities, data: identities.data?.filter(({ groups }) => groups.includes(name)) };
  const actions = query.data && (
    <>
      <ActionButton action={grantRole} target={query.data} variant="primary" />
      <ActionMenu actions={groupActions} target={query.data} />
    </>
  );
  return (
    <Page
      title={name}
      crumbs={[
        { label: "Access", to: "/access" },
        { label: "Groups", to: "/access?tab=groups" },
      ]}
      description={query.data?.description}
      actions={actions}
    >
      <Loaded query={query}>
        {(group) => (
          <>
            {/* `flush` removes the panel's padding, so that the table reaches its edges. */}
            <Panel title="Roles" flush>
              <Table
                id="roles"
                label="roles"
                rows={group.permissions}
                rowKey={describePermission}
                empty={<Empty title="No roles">Its members get no rights from this group.</Empty>}
                menu={(permission) => (
                  <ActionMenu
                    compact
                    name={describePermission(permission)}
                    actions={[revokeRole]}
                    target={{ ...group, revoked: permission, etag: query.etag }}
                  />
                )}
                columns={[
                  { title: "Role", value: ({ entitlement }) => entitlement },
                  { title: "Applies to", value: (permission) => capitalize(scopeLabelOf(permission)) },
                ]}
              />
            </Panel>
            <Panel
              title="Members"
              flush
              actions={<ActionButton compact action={{ ...inviteUser, preset: { groups: [name] } }} target={{}} />}
            >
              <Identities
                rows={groupMembers}
                empty={
                  <Empty title="No members">Invite a user, or choose “Add to group” in the menu of an identity.</Empty>
                }
              />
            </Panel>
            {group.identity_provider_groups.length > 0 && (
              <p className="muted">
                Members of these groups at the identity provider also belong to it:{" "}
                <Text>{group.identity_provider_groups.join(", ")}</Text>
              </p>
            )}
          </>
        )}
      </Loaded>
    </Page>
  );
}
