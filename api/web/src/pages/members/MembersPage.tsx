// The Members page, with tabs for the cluster's members and member groups.
//
// An action's `target` is the object that it acts on, and is empty for actions on the whole cluster. A table with
// `fill` takes the remaining height of the page, and a column's `grow` is its weight when spare width is distributed.
import { ActionButton, ActionMenu } from "../../actions";
import { addMember, createMemberGroup, deleteMemberGroup } from "../../actions/catalog/member";
import { useList } from "../../api";
import { Page, Table, Tabs } from "../../ui";
import { rebalanceWithPlan } from "./common";
import { MemberTable } from "./MemberTable";
import { useMembers } from "./members";

function Groups() {
  return (
    <Table
      fill
      label="groups"
      rows={useList("/1.0/cluster/groups", {})}
      rowKey={(row) => row.name}
      sort="name"
      toolbar={<ActionButton action={createMemberGroup} target={{}} />}
      menu={(row) => <ActionMenu compact actions={[deleteMemberGroup]} target={row} />}
      columns={[
        { title: "Name", value: (row) => row.name, grow: 1 },
        { title: "Members", value: (row) => row.members.join(", "), grow: 2 },
        { title: "Description", value: (row) => row.description, grow: 2, hideRank: 1 },
      ]}
    />
  );
}

export default function MembersPage() {
  const members = useMembers();
  const actions = (
    <>
      {(members.data?.length ?? 0) > 1 && <ActionButton action={rebalanceWithPlan} target={{}} />}
      <ActionButton action={addMember} target={{}} variant="primary" />
    </>
  );
  return (
    <Page title="Members" actions={actions}>
      <Tabs
        tabs={[
          {
            id: "members",
            label: "Members",
            count: members.data?.length,
            content: <MemberTable fill members={members} />,
          },
          { id: "groups", label: "Groups", content: <Groups /> },
        ]}
      />
    </Page>
  );
}
