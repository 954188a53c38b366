// The list of instances, with a filter by state.
import { Box, Plus } from "lucide-react";
import { useMemo } from "react";
import { ActionButton, basaltCommandLine } from "../../actions";
import { importInstance } from "../../actions/catalog/instance-data";
import { type InstanceRow, useAccess, useInstances, useReadOnlyReason } from "../../api";
import { useProject } from "../../shell";
import { Button, Command, count, Empty, Page, Segments, useSearchParam } from "../../ui";
import { InstanceTable } from "./InstanceTable";

const STATE_FILTERS: Record<string, (row: InstanceRow) => boolean> = {
  All: () => true,
  Running: (row) => row.status === "Running",
  Stopped: (row) => row.status === "Stopped",
  Failing: (row) => row.status === "Error" || row.error !== "",
};

export default function InstancesPage() {
  const { project, allProjects } = useProject();
  const instances = useInstances();
  const [state, setState] = useSearchParam("state", "all");
  const groups = useMemo(() => {
    const rows = instances?.filter((row) => allProjects || row.project === project);
    return Object.entries(STATE_FILTERS).map(([label, test]) => ({
      label,
      value: label.toLowerCase(),
      rows: rows?.filter(test),
    }));
  }, [instances, allProjects, project]);
  // The first group is "All".
  const hasNoInstances = groups[0]?.rows?.length === 0;
  const readOnlyReason = useReadOnlyReason();
  const createButton = useAccess().can("edit", project) && (
    <Button variant="primary" icon={Plus} to="/create-instance" disabled={readOnlyReason}>
      Create instance
    </Button>
  );
  // The toggle buttons (`Segments`) that select a state. `count` formats a number with digit grouping.
  const options = groups.map(({ label, value, rows }) => ({ value, label: `${label} ${count(rows?.length ?? 0)}` }));
  const emptyNotice = hasNoInstances ? (
    <Empty
      icon={Box}
      title={allProjects ? "No instances yet" : `No instances in project ${project}`}
      action={
        createButton && (
          <>
            {createButton}
            <Command text={basaltCommandLine(["launch", "images:debian/12", "web1", "--project", project])} />
          </>
        )
      }
    >
      An instance is a container or a virtual machine.
    </Empty>
  ) : (
    <Empty title={`No instance is ${state}`} action={<Button onPress={() => setState("all")}>Show all</Button>} />
  );
  return (
    <Page
      title="Instances"
      actions={
        <>
          <ActionButton action={importInstance} target={{ project }} />
          {!hasNoInstances && createButton}
        </>
      }
    >
      <InstanceTable
        // The table takes the remaining height of the page.
        fill
        rows={(groups.find(({ value }) => value === state) ?? groups[0])?.rows}
        empty={emptyNotice}
        toolbar={!hasNoInstances && <Segments label="State" options={options} value={state} onChange={setState} />}
      />
    </Page>
  );
}
