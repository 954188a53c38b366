// The page of one identity: a user, a client certificate or an API token.
import { ActionButton, ActionMenu } from "../../actions";
import { deleteToken, identityUrl, joinGroup, leaveGroup } from "../../actions/catalog/access";
import { useList, useRequest } from "../../api";
import { Columns, Empty, Facts, Loaded, navigate, Page, Panel, Table, Tabs, Text, Time, useParam } from "../../ui";
import { AuditLog } from "../audit/AuditLog";
import { describePermission, groupHref, type Identity, IdentityStatus, identityActions, identityKey } from "./common";

const MENU_ACTIONS = identityActions.map((action) =>
  action === deleteToken ? { ...action, onDone: () => navigate("/access?tab=tokens") } : action,
);

export default function IdentityPage() {
  // The authentication method, such as `tls` or `oidc`.
  const method = useParam("method");
  const id = useParam("id");
  const query = useRequest<Identity>({ method: "get", url: identityUrl(method, id) });
  const identity = query.data;
  return (
    <Page
      title={identity?.name || id}
      crumbs={[{ label: "Access", to: "/access" }]}
      status={identity && <IdentityStatus identity={identity} />}
      actions={
        identity && (
          <>
            <ActionButton action={joinGroup} target={identity} variant="primary" />
            <ActionMenu actions={MENU_ACTIONS} target={identity} />
          </>
        )
      }
    >
      <Loaded query={query}>
        {(identity) => (
          <Tabs
            tabs={[
              { id: "summary", label: "Summary", content: <Summary identity={identity} etag={query.etag} /> },
              { id: "activity", label: "Activity", content: <AuditLog identity={identityKey(identity)} /> },
            ]}
          />
        )}
      </Loaded>
    </Page>
  );
}

function Summary({ identity, etag }: { identity: Identity; etag: string | undefined }) {
  const groups = useList("/1.0/auth/groups", {});
  const rolesOf = (group: string) =>
    groups.data
      ?.find(({ name }) => name === group)
      ?.permissions.map(describePermission)
      .join(", ");
  const { type, id, created_at, expires_at, has_totp, maker: tokenCreator, subnets, provider_groups } = identity;
  return (
    <Columns>
      <Panel title="Identity">
        <Facts
          items={[
            ["Kind", type],
            [
              "ID",
              <Text key="id" mono>
                {id}
              </Text>,
            ],
            created_at && ["Created", <Time key="created" value={created_at} />],
            expires_at && ["Expires", <Time key="expires" value={expires_at} />],
            typeof has_totp === "boolean" && ["Second factor", has_totp ? "Yes" : "No"],
            tokenCreator && ["Made by", tokenCreator],
            subnets && ["Source subnets", subnets.join(", ") || "Any"],
            provider_groups && ["Groups at the provider", provider_groups.join(", ")],
          ]}
        />
      </Panel>
      <Panel title="Groups" flush>
        <Table
          label="groups"
          rows={identity.groups}
          rowKey={String}
          to={(name) => groupHref({ name })}
          empty={<Empty title="In no group" />}
          menu={(group) => (
            <ActionMenu compact name={`group ${group}`} actions={[leaveGroup]} target={{ ...identity, group, etag }} />
          )}
          columns={[
            { title: "Name", value: String },
            { title: "Roles", value: rolesOf, width: 160, wrap: true },
          ]}
        />
      </Panel>
    </Columns>
  );
}
