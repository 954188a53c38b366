import { PowerOff } from "lucide-react";
import { lazy, useState } from "react";
import { ActionButton } from "../../../actions";
import { resumeInstance, startInstance } from "../../../actions/catalog/instance";
import type { InstanceRow } from "../../../api";
import { Empty, Notice } from "../../../ui";
import type { View } from "./Viewer";

const Terminal = lazy(() => import("./Terminal"));
const Screen = lazy(() => import("./Screen"));

/**
 * Counts how often the guest has started while this page was open. A guest that was already running counts as one
 * start.
 */
function useStartCount(status: string): number {
  const [previous, setPrevious] = useState({ startCount: 0, isUp: false });
  const isUp = status === "Running" || (status === "Frozen" && previous.isUp);
  if (isUp !== previous.isUp) setPrevious({ startCount: previous.startCount + Number(isUp), isUp });
  return previous.startCount;
}

/**
 * A terminal, text console or screen of a guest. It reconnects after a start or a migration, and keeps its output after
 * a stop.
 */
export function Guest({ instance, view }: { instance: InstanceRow; view: View }) {
  const { name, status, location } = instance;
  const startCount = useStartCount(status);
  const startButtonProps = { action: status === "Frozen" ? resumeInstance : startInstance, target: instance };
  // `withCommand` shows the equivalent `basalt` command below the button.
  if (startCount === 0)
    return (
      <Empty
        icon={PowerOff}
        title={`${name} is not running`}
        action={<ActionButton {...startButtonProps} variant="primary" withCommand />}
      />
    );
  // `location` is the instance's member. A new key makes React mount the view again, which opens a new connection.
  const key = `${startCount} ${location}`;
  return (
    <>
      {status !== "Running" && (
        <Notice action={<ActionButton {...startButtonProps} compact />}>{`${name} is not running.`}</Notice>
      )}
      {view === "screen" ? <Screen key={key} instance={instance} /> : <Terminal key={key} {...{ instance, view }} />}
    </>
  );
}
