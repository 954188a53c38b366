// The tables of identities, API tokens and logins, for the Access pages and the account page.
//
// A table with `fill` takes the remaining height of the page. A column's `grow` is its share of the spare width.
import { KeyRound, LogIn } from "lucide-react";
import type { ReactNode } from "react";
import { ActionButton, ActionMenu, BulkActions } from "../../actions";
import { createToken, endLogin } from "../../actions/catalog/access";
import { useList } from "../../api";
import { Badge, Empty, Table, type TableProps, Text, Time } from "../../ui";
import {
  groupsOf,
  type Identity,
  IdentityStatus,
  identityActions,
  identityHref,
  identityKey,
  methodLabelOf,
  stateOf,
} from "./common";

const renderMenu = (identity: Identity) => <ActionMenu compact actions={identityActions} target={identity} />;
const statusColumn = {
  title: "Status",
  value: stateOf,
  cell: (identity: Identity) => <IdentityStatus identity={identity} />,
  width: 100,
};

export function Identities(props: Pick<TableProps<Identity>, "rows" | "toolbar" | "empty" | "fill">) {
  return (
    <Table
      {...props}
      label="identities"
      rowKey={identityKey}
      sort="name"
      to={identityHref}
      menu={renderMenu}
      columns={[
        { title: "Name", value: ({ name, id }) => name || id, grow: 1 },
        statusColumn,
        { title: "Kind", value: methodLabelOf, width: 130, hideRank: 2 },
        { title: "Groups", value: groupsOf, width: 160, grow: 2, hideRank: 1 },
        {
          title: "Second factor",
          value: ({ has_totp }) => (typeof has_totp === "boolean" ? (has_totp ? "Yes" : "No") : ""),
          width: 130,
          hideRank: 3,
        },
      ]}
    />
  );
}

/**
 * The API tokens that the current identity manages. If `maker` names an identity (`METHOD/ID`), only the tokens that it
 * has created are listed.
 */
export function Tokens({ maker }: { maker?: string }) {
  const query = useList("/1.0/auth/identities/bearer", {});
  // A token that was created through the unix socket records no maker, so a `unix/` identity matches the empty string.
  const data = query.data?.filter((token) => !maker || (token.maker ?? "") === maker.replace(/^unix\/.*/, ""));
  const createButton: ReactNode = <ActionButton action={createToken} target={{}} withCommand={!data?.length} />;
  return (
    <Table
      fill
      label="tokens"
      rows={{ ...query, data }}
      rowKey={identityKey}
      sort="name"
      menu={renderMenu}
      toolbar={Boolean(data?.length) && createButton}
      empty={
        <Empty icon={KeyRound} title="No API tokens" action={createButton}>
          A token lets a program use the API, with at most the rights of its maker.
        </Empty>
      }
      columns={[
        { title: "Name", value: ({ name }) => name, grow: 1 },
        statusColumn,
        { title: "Groups", value: groupsOf, grow: 1, hideRank: 2 },
        { title: "Subnets", value: ({ subnets }) => subnets?.join(", ") || "Any", grow: 1, hideRank: 4 },
        !maker && { title: "Made by", value: (token) => token.maker, grow: 1, hideRank: 3 },
        {
          title: "Expires",
          value: ({ expires_at }) => expires_at,
          cell: ({ expires_at }) => <Time value={expires_at} />,
          width: 160,
          hideRank: 1,
        },
      ]}
    />
  );
}

const LOGIN_METHOD_LABELS: Record<string, string> = { link: "Link", password: "Password", oidc: "Single sign-on" };

/** The current identity's logins or, with `all`, those of every identity that it manages. */
export function Logins({ all = false }: { all?: boolean }) {
  return (
    <Table
      fill
      label="logins"
      rows={useList("/1.0/auth/logins", { all })}
      rowKey={({ id }) => id}
      sort="-started"
      menu={(login) => <ActionMenu compact actions={[endLogin]} target={login} />}
      bulk={(logins) => <BulkActions actions={[endLogin]} targets={logins} />}
      empty={
        <Empty icon={LogIn} title="No logins">
          A browser that has logged in with a link, a password or single sign-on is listed here.
        </Empty>
      }
      columns={[
        {
          title: "Name",
          value: ({ name }) => name,
          cell: ({ name, current }) => (
            <span className="row">
              <Text>{name}</Text>
              {current && <Badge tone="info">This browser</Badge>}
            </span>
          ),
          width: 170,
          grow: 1,
        },
        { title: "Method", value: ({ method }) => LOGIN_METHOD_LABELS[method] ?? method, hideRank: 3 },
        { title: "Address", value: ({ address }) => address, mono: true, width: 180, grow: 1, hideRank: 1 },
        {
          title: "Started",
          value: ({ created_at }) => created_at,
          cell: ({ created_at }) => <Time value={created_at} />,
          width: 100,
        },
        {
          title: "Expires",
          value: ({ expires_at }) => expires_at,
          cell: ({ expires_at }) => <Time value={expires_at} />,
          width: 160,
          hideRank: 2,
        },
      ]}
    />
  );
}
