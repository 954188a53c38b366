// The page on which users manage their own password, second factor, logins and API tokens.
import { ShieldCheck } from "lucide-react";
import { useState } from "react";
import { ActionButton } from "../../actions";
import { changePassword, disableTotp } from "../../actions/catalog/account";
import { type Schema, useGet, useReadOnlyReason, useSession } from "../../api";
import { Button, Columns, count, Facts, Loaded, Page, Panel, Status, Tabs } from "../../ui";
import { describePermission, identityKey, methodLabelOf } from "../access/common";
import { Logins, Tokens } from "../access/tables";
import { EnableTotp } from "./EnableTotp";

export default function AccountPage() {
  const { identity } = useSession();
  if (!identity) return null;
  return (
    <Page title="Your account">
      <Tabs
        tabs={[
          { id: "summary", label: "Summary", content: <Summary identity={identity} /> },
          { id: "logins", label: "Logins", content: <Logins /> },
          // A `bearer` identity is itself an API token. Other identities see the tokens that they have created.
          identity.authentication_method !== "bearer" && {
            id: "tokens",
            label: "API tokens",
            content: <Tokens maker={identityKey(identity)} />,
          },
        ]}
      />
    </Page>
  );
}

function Summary({ identity }: { identity: Schema<"IdentityInfo"> }) {
  return (
    <Columns>
      <Panel title="Identity">
        <Facts
          items={[
            ["Name", identity.name || identity.id],
            ["Kind", methodLabelOf(identity)],
            ["Groups", identity.effective_groups.join(", ")],
            [
              "Roles",
              identity.effective_permissions.map(describePermission).join(", ") ||
                "None: ask an administrator to add you to a group",
            ],
          ]}
        />
      </Panel>
      {identity.authentication_method === "local" && <Credentials />}
    </Columns>
  );
}

// The `target` of an action is the object that it acts on. It is empty for `changePassword`, which needs none.
function Credentials() {
  const query = useGet("/1.0/auth/account", {});
  const [isEnrolling, setIsEnrolling] = useState(false);
  const readOnlyReason = useReadOnlyReason();
  return (
    <Panel title="Password and second factor">
      <Loaded query={query}>
        {(account) => (
          <>
            <Facts
              items={[
                [
                  "Second factor",
                  <Status key="totp" tone={account.totp ? "good" : "neutral"}>
                    {account.totp ? "Authenticator app" : "None"}
                  </Status>,
                ],
                account.totp && ["Recovery codes", `${count(account.recovery_codes)} left`],
              ]}
            />
            <div className="row wrap">
              <ActionButton action={changePassword} target={{}} />
              {account.totp ? (
                <ActionButton action={disableTotp} target={account} />
              ) : (
                <Button icon={ShieldCheck} disabled={readOnlyReason} onPress={() => setIsEnrolling(true)}>
                  Add second factor
                </Button>
              )}
            </div>
          </>
        )}
      </Loaded>
      {isEnrolling && (
        <EnableTotp
          onClose={() => {
            setIsEnrolling(false);
            query.refetch();
          }}
        />
      )}
    </Panel>
  );
}
