// The list of projects, with their quotas.
import { FolderKanban } from "lucide-react";
import { ActionButton, ActionMenu } from "../../actions";
import { createProject, createTenant } from "../../actions/catalog/project";
import { type Schema, useAccess, useList } from "../../api";
import { type Column, Empty, Page, Table } from "../../ui";
import { projectActions, projectHref, Quota, RestrictionBadge, useTenantResources } from "./common";

type Project = Schema<"Project">;

const quotaCell = (resource: string) => (project: Project) => <Quota project={project} resource={resource} />;

const instanceCountOf = ({ used_by }: Project) =>
  used_by.filter((url) => /^\/1\.0\/instances\/[^/]+$/.test(url)).length;

const COLUMNS: Column<Project>[] = [
  { title: "Name", value: ({ name }) => name, width: 110, grow: 1 },
  {
    title: "Kind",
    value: ({ config }) => (config.restricted === "true" ? "restricted" : "unrestricted"),
    cell: (project) => <RestrictionBadge project={project} />,
    width: 116,
    hideRank: 1,
  },
  {
    title: "Instances",
    value: instanceCountOf,
    width: 140,
    align: "end",
    cell: (project) =>
      project.config["limits.instances"] ? <Quota project={project} resource="instances" /> : instanceCountOf(project),
  },
  { title: "CPUs", cell: quotaCell("cpu"), width: 130, align: "end", hideRank: 3 },
  { title: "Memory", cell: quotaCell("memory"), width: 200, align: "end", hideRank: 2 },
  { title: "Disk", cell: quotaCell("disk"), width: 200, align: "end", hideRank: 4 },
  { title: "Description", value: ({ description }) => description, width: 160, grow: 2, hideRank: 5 },
];

export default function ProjectsPage() {
  const canViewAnyProject = useAccess().canAnywhere("view");
  const projects = useList("/1.0/projects", {}, { enabled: canViewAnyProject });
  // The pools and networks that a new tenant can be given. The `target` of an action is the data that it acts on.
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
