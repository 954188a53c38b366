// The generic table of the API objects of one kind, such as profiles or networks.
import type { LucideIcon } from "lucide-react";
import { ActionButton, ActionMenu } from "../../actions";
import type { Kind, ObjectRef, ObjectScope } from "../../actions/catalog/kind";
import { useRequest } from "../../api";
import { useProject } from "../../shell";
import { type Column, Empty, type Maybe, Table } from "../../ui";

interface ListedObject {
  name?: string;
  /** Identifies network forwards and load balancers, which have no name. */
  listen_address?: string;
  description: string;
  project?: string;
  used_by?: string[];
}

/** Reads the objects of a kind: those of the selected project or all projects, or those of one parent object. */
export function useObjects<T extends ListedObject>(kind: Kind, scope: ObjectScope) {
  const { allProjects } = useProject();
  const spansProjects = allProjects && scope.project && !scope.parent;
  const url = kind.collection(spansProjects ? {} : scope, { recursion: 1, "all-projects": Boolean(spansProjects) });
  // A project without the corresponding `features.*` key lists the default project's objects. A row's own project is
  // therefore used only in the list of all projects.
  const refOf = (row: T): ObjectRef => ({
    ...scope,
    ...(spansProjects && { project: row.project }),
    name: row.name ?? row.listen_address ?? "",
  });
  return { query: useRequest<T[]>({ method: "get", url }), refOf, spansProjects };
}

interface ObjectTableProps<T> {
  kind: Kind;
  scope: ObjectScope;
  icon: LucideIcon;
  /** Additional columns, shown between the name and the description. */
  columns?: Maybe<Column<T>>[];
  /** Selects the rows to show. */
  keep?: (row: T) => boolean;
  /** Explains the purpose of such objects. It is shown when the list is empty. */
  children: string;
}

export function ObjectTable<T extends ListedObject>({
  kind,
  scope,
  icon,
  columns = [],
  keep,
  children,
}: ObjectTableProps<T>) {
  const { query, refOf, spansProjects } = useObjects<T>(kind, scope);
  const data = keep ? query.data?.filter(keep) : query.data;
  // A kind with an `entity` has configuration keys, and their editor needs the wide dialog.
  const createButtonProps = {
    action: { ...kind.create, wide: Boolean(kind.entity) },
    target: scope,
    variant: "primary",
  } as const;
  return (
    <Table
      fill
      label={kind.plural}
      rows={{ ...query, data }}
      rowKey={(row) => kind.url(refOf(row))}
      sort="name"
      to={(row) => kind.page(refOf(row))}
      toolbar={Boolean(data?.length) && <ActionButton {...createButtonProps} />}
      menu={(row) => <ActionMenu compact actions={kind.actions} target={refOf(row)} />}
      // `width` is a column's minimum width in pixels, and `grow` is its share of the spare width. `kind.key` is the
      // field that identifies objects without a name.
      columns={[
        { title: kind.key?.label ?? "Name", id: "name", value: (row) => refOf(row).name, grow: 1 },
        spansProjects && { title: "Project", value: (row) => row.project, width: 100, hideRank: 1 },
        ...columns,
        data?.[0]?.used_by && {
          title: "Used by",
          value: (row) => row.used_by?.length,
          width: 80,
          align: "end",
          hideRank: 8,
        },
        { title: "Description", value: (row) => row.description, width: 160, grow: 2, hideRank: 9 },
      ]}
      empty={
        <Empty icon={icon} title={`No ${kind.plural}`} action={<ActionButton {...createButtonProps} withCommand />}>
          {children}
        </Empty>
      }
    />
  );
}
