import { RefreshCw } from "lucide-react";
import { basaltCommandLine } from "../../actions";
import { useGet } from "../../api";
import { Button, Command, capitalize, count, Loaded, Notice } from "../../ui";

/**
 * Shows the server's consistency check of an OVN network, which compares the cluster's state, the OVN databases and
 * each member's switch.
 */
export function Doctor({ name, project }: { name: string; project: string }) {
  // `every: false` turns off the periodic refetch, so the check is repeated only on request.
  const query = useGet("/1.0/networks/{name}/doctor", { name, project }, { every: false });
  const recheckButton = (
    <Button compact icon={RefreshCw} onPress={() => query.refetch()}>
      Check again
    </Button>
  );
  return (
    <Loaded query={query}>
      {({ healthy, findings, hosts }) => (
        <>
          <Notice
            tone={healthy ? "good" : "bad"}
            title={`${name} is ${healthy ? "healthy" : "not healthy"}`}
            action={recheckButton}
          >
            {`Compared the state of the cluster, the databases of OVN, and ${count(Object.keys(hosts).length, "switch", "switches")}.`}
          </Notice>
          {findings.map(({ severity, location, what: problem, remedy }) => (
            <Notice
              key={location + problem}
              tone={severity === "error" ? "warning" : "info"}
              title={location ? `${location}: ${problem}` : capitalize(problem)}
            >
              {capitalize(remedy)}
            </Notice>
          ))}
          <Command text={basaltCommandLine(["network", "doctor", name, "--project", project])} />
        </>
      )}
    </Loaded>
  );
}
