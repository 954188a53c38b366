// The layout around the pages: the top bar, the side bar, and the banner about connection problems.
import { useLocation } from "@tanstack/react-router";
import { Menu, PanelLeftClose, PanelLeftOpen, Search } from "lucide-react";
import { type ReactNode, useState } from "react";
import { useAccess, useConnection, useReadOnlyReason } from "../api";
import { BASE_PATH, Button, classes, duration, Link, Notice, useNow, useShortcut } from "../ui";
import { type Area, meetsRequirements, type NavEntry, SECTIONS } from "./area";
import { Logo } from "./Logo";
import { ManualButton } from "./ManualButton";
import { Operations } from "./Operations";
import { Palette } from "./Palette";
import { Shortcuts } from "./Shortcuts";
import { AccountMenu, ProjectSwitch, ThemeMenu } from "./TopMenus";
import "./shell.css";

/** The local storage key for whether the side bar is collapsed. */
const COLLAPSED_KEY = "basalt.folded";

/** An area is one part of the console, such as storage. It adds pages, navigation entries and palette entries. */
export function Frame({ areas, children }: { areas: Area[]; children: ReactNode }) {
  const permissions = useAccess();
  const nav = areas.flatMap((area) => area.nav ?? []).filter((entry) => meetsRequirements(entry, permissions));
  // The overlays are the command palette, the list of keyboard shortcuts, and the side bar as a drawer on phones.
  const [openOverlay, setOpenOverlay] = useState<"palette" | "keys" | "drawer">();
  const close = () => setOpenOverlay(undefined);
  useShortcut("mod+k", () => setOpenOverlay(openOverlay === "palette" ? undefined : "palette"));
  useShortcut("?", () => setOpenOverlay("keys"));
  return (
    <div className="frame">
      <header className="top-bar row">
        <button type="button" className="button skip" onClick={() => document.querySelector("main")?.focus()}>
          Skip to content
        </button>
        <Button
          className="phone"
          icon={Menu}
          label="Navigation"
          variant="quiet"
          onPress={() => setOpenOverlay(openOverlay === "drawer" ? undefined : "drawer")}
        />
        <Link to="/" className="brand desktop">
          <Logo />
        </Link>
        <ProjectSwitch nav={nav} />
        <span className="grow" />
        <button type="button" className="search-button desktop" onClick={() => setOpenOverlay("palette")}>
          <Search />
          <span className="grow truncate">Search or run a command</span>
          <kbd>Ctrl K</kbd>
        </button>
        <Button
          className="phone"
          icon={Search}
          label="Search"
          variant="quiet"
          onPress={() => setOpenOverlay("palette")}
        />
        <Operations />
        <ManualButton />
        <ThemeMenu />
        <AccountMenu nav={nav} onShowShortcuts={() => setOpenOverlay("keys")} />
      </header>
      <SideBar nav={nav} isDrawerOpen={openOverlay === "drawer"} onNavigate={close} />
      <main tabIndex={-1}>
        <ConnectionBanner />
        <div className="content">{children}</div>
      </main>
      {openOverlay === "palette" && <Palette areas={areas} nav={nav} onClose={close} />}
      {openOverlay === "keys" && <Shortcuts onClose={close} />}
    </div>
  );
}

function SideBar({
  nav,
  isDrawerOpen,
  onNavigate,
}: {
  nav: NavEntry[];
  isDrawerOpen: boolean;
  onNavigate: () => void;
}) {
  const [isCollapsed, setIsCollapsed] = useState(localStorage.getItem(COLLAPSED_KEY) === "true");
  const path = useLocation({ select: ({ pathname }) => `${pathname.replace(new RegExp(`^${BASE_PATH}/`), "/")}/` });
  // The current entry is the one whose path is the longest prefix of the page's path.
  const currentEntry = nav.filter(({ to }) => path.startsWith(`${to}/`)).sort((a, b) => b.to.length - a.to.length)[0];
  const toggleCollapsed = () => {
    localStorage.setItem(COLLAPSED_KEY, String(!isCollapsed));
    setIsCollapsed(!isCollapsed);
  };
  return (
    <nav
      className={classes("side-bar", isCollapsed && !isDrawerOpen && "folded", isDrawerOpen && "drawer")}
      aria-label="Main"
    >
      {SECTIONS.filter((section) => nav.some((entry) => entry.section === section)).map((section) => (
        <div key={section} className="side-section">
          {section && <p>{section}</p>}
          {nav
            .filter((entry) => entry.section === section)
            .map((entry) => (
              <Link
                key={entry.to}
                to={entry.to}
                aria-current={entry === currentEntry && "page"}
                title={isCollapsed ? entry.label : undefined}
                onClick={onNavigate}
              >
                <entry.icon />
                <span>{entry.label}</span>
              </Link>
            ))}
        </div>
      ))}
      <Button
        className="desktop"
        icon={isCollapsed ? PanelLeftOpen : PanelLeftClose}
        label={isCollapsed ? "Expand side bar" : "Collapse side bar"}
        variant="quiet"
        onPress={toggleCollapsed}
      />
    </nav>
  );
}

function ConnectionBanner() {
  const { state, currentAt: lastUpToDateAt } = useConnection();
  const readOnlyReason = useReadOnlyReason();
  const now = useNow();
  if (!readOnlyReason) return null;
  const ageText = lastUpToDateAt ? `is ${duration(Math.max(1, (now - lastUpToDateAt) / 1000))} old` : "may be old";
  const endCondition = state === "lost" ? "the console has reconnected" : "a majority of the members is in contact";
  return (
    <div className="banner">
      <Notice
        tone="warning"
        title={readOnlyReason}
      >{`The data on this page ${ageText}. Changes are disabled until ${endCondition}.`}</Notice>
    </div>
  );
}
