import type { ComponentProps, ReactNode } from "react";
import { ActionMenu, ObjectEditor } from "../../actions";
import type { Kind, ObjectRef } from "../../actions/catalog/kind";
import { useRequest } from "../../api";
import { Badge, capitalize, Loaded, type Maybe, Page, type TabSpec, Tabs } from "../../ui";
import { UsedBy } from "./UsedBy";

type EditorOptions = Partial<ComponentProps<typeof ObjectEditor>>;

interface ObjectPageProps<T> {
  /**
   * The kind of object, such as a profile. `need` is the permission to change such an object, `noun` is the kind's
   * `basalt` subcommand, `words` returns the command-line arguments that identify an object, and `entity` is the name
   * under which the API lists the kind's configuration keys. `list` returns the console path of the kind's list page.
   */
  kind: Kind;
  object: ObjectRef;
  /** The breadcrumbs before the one for the list of this kind. */
  parentCrumbs?: { label: string; to: string }[];
  status?: (data: T) => ReactNode;
  /** Additional tabs, shown before the Configuration tab. */
  tabs?: (data: T) => Maybe<TabSpec>[];
  editor?: (data: T) => EditorOptions;
}

/** The generic page of an API object, with tabs for its configuration and for the objects that use it. */
export function ObjectPage<T extends { description: string; used_by?: string[] }>(props: ObjectPageProps<T>) {
  const { kind, object, parentCrumbs = [], status, tabs, editor } = props;
  const source = { method: "get", url: kind.url(object) } as const;
  const query = useRequest<T>(source);
  const { name, project } = object;
  // A nested object, such as a network forward, has the name of its parent in the search parameter `in`.
  const searchParamsToKeep = { in: object.parent };
  const editorProps = {
    source,
    name,
    project,
    need: kind.need,
    noun: kind.noun,
    words: kind.words(object),
    ...(kind.entity && { entity: kind.entity }),
  };
  return (
    <Page
      title={name}
      crumbs={[...parentCrumbs, { label: capitalize(kind.plural), to: kind.list(object) }]}
      description={query.data?.description}
      status={query.data && (status?.(query.data) ?? <Badge>{capitalize(kind.label)}</Badge>)}
      actions={query.data && <ActionMenu actions={kind.actions} target={object} />}
    >
      <Loaded query={query}>
        {(data) => (
          <Tabs
            keep={searchParamsToKeep}
            tabs={[
              ...(tabs?.(data) ?? []),
              {
                id: "configuration",
                label: "Configuration",
                content: <ObjectEditor {...editorProps} {...editor?.(data)} />,
              },
              data.used_by && {
                id: "users",
                label: "Used by",
                count: data.used_by.length,
                content: <UsedBy urls={data.used_by} />,
              },
            ]}
          />
        )}
      </Loaded>
    </Page>
  );
}
