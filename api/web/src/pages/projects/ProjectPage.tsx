// The page of one project: its quotas, isolation, roles and configuration.
import { Box } from "lucide-react";
import { ActionMenu, ObjectEditor } from "../../actions";
import { projectOf } from "../../actions/catalog/access";
import { request, type Schema, useAccess, useGet, useList } from "../../api";
import { Button, Columns, Facts, href, Link, Loaded, Meter, None, Page, Panel, Tabs, useParam } from "../../ui";
import { groupHref } from "../access/common";
import { AuditLog } from "../audit/AuditLog";
import { projectActions, RestrictionBadge, resourcesOf } from "./common";

export default function ProjectPage() {
  const name = useParam("name");
  const query = useGet("/1.0/projects/{name}", { name });
  const { hasExtension } = useAccess();
  const project = query.data;
  // `need` is the right to edit; "tenancy" is the right to manage restricted projects. `entity` selects the
  // documentation of the keys, and `noun` is the subcommand in the equivalent `basalt` command that the editor shows.
  const editor = (
    <ObjectEditor
      source={request("get", "/1.0/projects/{name}", { name })}
      name={name}
      need="tenancy"
      entity="project"
      noun={["project"]}
    />
  );
  // The empty `all=` in the link turns off the listing of all projects.
  const actions = project && (
    <>
      <Button icon={Box} to={`${href(["instances"], { project: name })}&all=`}>
        Show instances
      </Button>
      <ActionMenu actions={projectActions} target={project} />
    </>
  );
  return (
    <Page
      title={name}
      crumbs={[{ label: "Projects", to: "/projects" }]}
      description={project?.description}
      status={project && <RestrictionBadge project={project} />}
      actions={actions}
    >
      <Loaded query={query}>
        {(project) => (
          <Tabs
            tabs={[
              { id: "summary", label: "Summary", content: <Summary project={project} /> },
              { id: "configuration", label: "Configuration", content: editor },
              hasExtension("audit_log") && { id: "activity", label: "Activity", content: <AuditLog project={name} /> },
            ]}
          />
        )}
      </Loaded>
    </Page>
  );
}

/** Each entry is a label and the name of a `features.*` key, which gives the project its own objects of that kind. */
const FEATURES = [
  ["Images", "images"],
  ["Profiles", "profiles"],
  ["Volumes", "storage.volumes"],
  ["Networks", "networks"],
] as const;

function Summary({ project: { name, config } }: { project: Schema<"Project"> }) {
  const state = useGet("/1.0/projects/{name}/state", { name });
  const { can, hasExtension } = useAccess();
  // "inspect" is the right to read objects that belong to no project, such as groups.
  const canListGroups = can("tenancy") || can("inspect");
  const hasFeature = (feature: string) => name === "default" || config[`features.${feature}`] === "true";
  return (
    <Columns>
      <Panel title="Quotas and usage">
        <Loaded query={state}>
          {(state) =>
            resourcesOf(state)
              .filter(({ name, value, max }) => name === "instances" || value > 0 || max !== undefined)
              .map((resource) => <Meter key={resource.name} {...resource} />)
          }
        </Loaded>
        <p className="muted small">CPUs, memory and disk count the limits that instances declare, not what they use.</p>
      </Panel>
      <div className="stack">
        <Panel title="Isolation">
          <Facts
            items={FEATURES.map(([label, feature]) => [
              label,
              hasFeature(feature) ? "Its own" : "Those of the default project",
            ])}
          />
        </Panel>
        {hasExtension("access_management") && canListGroups && <Roles project={name} />}
      </div>
    </Columns>
  );
}

function Roles({ project }: { project: string }) {
  const rolesOf = ({ permissions }: Schema<"AuthGroup">) =>
    permissions.filter((permission) => projectOf(permission) === project).map((permission) => permission.entitlement);
  return (
    <Panel title="Groups with a role here">
      <Loaded query={useList("/1.0/auth/groups", {})}>
        {(allGroups) => {
          const groups = allGroups.filter((group) => rolesOf(group).length > 0);
          if (groups.length === 0) return <None>None. Roles on the whole server also apply.</None>;
          return groups.map((group) => (
            <div key={group.name} className="row">
              <Link className="grow truncate" to={groupHref(group)}>
                {group.name}
              </Link>
              <span className="muted">{rolesOf(group).join(", ")}</span>
            </div>
          ));
        }}
      </Loaded>
    </Panel>
  );
}
