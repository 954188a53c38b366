import { useAccess } from "../api";
import { useSearchParam } from "../ui";

/** The project of the page (`?project=`), and whether lists show all projects (`?all=1`). */
export function useProject() {
  const { projects } = useAccess();
  const [projectParam] = useSearchParam("project");
  const allProjects = useSearchParam("all")[0] !== "";
  const project = projectParam || (projects.includes("default") ? "default" : (projects[0] ?? "default"));
  /** The query parameters for a list request. */
  const scope = allProjects ? { "all-projects": true } : { project };
  return { project, allProjects, scope };
}
