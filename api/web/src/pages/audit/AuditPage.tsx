// The audit log of the whole cluster, with filters.
import { useAccess } from "../../api";
import { Page, Select, TextField, useFilter, useSearchParam } from "../../ui";

import { AuditLog } from "./AuditLog";
import "./audit.css";

export default function AuditPage() {
  const { projects } = useAccess();
  // The filter is independent of the project in the top bar, because many records belong to no project.
  const [project, setProject] = useSearchParam("in");
  const [since, setSince] = useSearchParam("since");
  const [until, setUntil] = useSearchParam("until");
  // `identityText` follows each keystroke. The URL parameter, `identity`, follows after a short delay.
  const [identityText, setIdentity] = useFilter("identity");
  const [identity] = useSearchParam("identity");
  return (
    <Page title="Audit log">
      <div className="audit-filters">
        <Select label="Project" placeholder="All" options={projects} value={project} onChange={setProject} />
        <TextField label="Identity" placeholder="Anybody" value={identityText} onChange={setIdentity} />
        <TextField label="From (UTC)" type="date" value={since} onChange={setSince} />
        <TextField label="Before (UTC)" type="date" value={until} onChange={setUntil} />
      </div>
      <AuditLog {...{ project, identity, since, until }} />
    </Page>
  );
}
