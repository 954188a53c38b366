// The list of projects, with their quotas.
import { FolderKanban } from "lucide-react";
import { ActionButton, ActionMenu } from "../../actions";
import { createProject, createTenant } from "../../actions/catalog/project";
import { type Schema, useAccess, useList } from "../../api";
import { type Column, Empty, Page, Table } from "../../ui";
import { projectActions, projectHref, Quota, RestrictionBadge, useTenantResources } from "./common";

type Project = Schema<"Project">;

function quotaColumn(title: string, resource: string, width: number, optional: number): Column<Project> {
  return { title, width, optional, align: "end", cell: (project) => <Quota project={project} resource={resource} /> };
}

const instanceCountOf = ({ used_by }: Project) =>
  used_by.filter((url) => /^\/1\.0\/instances\/[^/]+$/.test(url)).length;

const COLUMNS: Column<Project>[] = [
  { title: "Name", value: ({ name }) => name, width: 110, grow: 1 },
  {
    title: "Kind",
    value: ({ config }) => (config.restricted === "true" ? "restricted" : "unrestricted"),
    cell: (project) => <RestrictionBadge project={project} />,
    width: 116,
    optional: 1,
  },
  {
    title: "Instances",
    value: instanceCountOf,
    width: 140,
    align: "end",
    cell: (project) =>
      project.config["limits.instances"] ? <Quota project={project} resource="instances" /> : instanceCountOf(project),
  },
  quotaColumn("CPUs", "cpu", 130, 3),
  quotaColumn("Memory", "memory", 200, 2),
  quotaColumn("Disk", "disk", 200, 4),
  { title: "Description", value: ({ description }) => description, width: 160, grow: 2, optional: 5 },
];

export default function ProjectsPage() {
  const canViewAnyProject = useAccess().canAnywhere("view");
  const projects = useList("/1.0/projects", {}, { enabled: canViewAnyProject });
  const tenantResources = useTenantResources();
  const createTenantButton = tenantResources && (
    <ActionButton action={createTenant} target={tenantResources} variant="primary" />
  );
  return (
    <Page
      title="Projects"
      actions={
        <>
          <ActionButton action={createProject} target={{}} />
          {createTenantButton}
        </>
      }
    >
      <Table
        fill
        label="projects"
        rows={canViewAnyProject ? projects : []}
        columns={COLUMNS}
        rowKey={({ name }) => name}
        sort="name"
        to={projectHref}
        menu={(project) => <ActionMenu compact actions={projectActions} target={project} />}
        empty={
          <Empty icon={FolderKanban} title="No projects yet" action={createTenantButton}>
            A tenant is a restricted project with quotas, a group and a user.
          </Empty>
        }
      />
    </Page>
  );
}
