import { useLocation } from "@tanstack/react-router";
import { Menu, PanelLeftClose, PanelLeftOpen, Search } from "lucide-react";
import { type ReactNode, useState } from "react";
import { useAccess, useConnection, useReadOnly } from "../api";
import { BASE, Button, classes, duration, Link, Notice, useNow, useShortcut } from "../ui";
import { type Area, type NavEntry, passes, SECTIONS } from "./area";
import { Logo } from "./Logo";
import { ManualButton } from "./ManualButton";
import { Operations } from "./Operations";
import { Palette } from "./Palette";
import { Shortcuts } from "./Shortcuts";
import { AccountMenu, ProjectSwitch, ThemeMenu } from "./TopMenus";
import "./shell.css";

const FOLDED = "basalt.folded";

export function Frame({ areas, children }: { areas: Area[]; children: ReactNode }) {
  const access = useAccess();
  const nav = areas.flatMap((area) => area.nav ?? []).filter((entry) => passes(entry, access));
  const [open, setOpen] = useState<"palette" | "keys" | "drawer">();
  const close = () => setOpen(undefined);
  useShortcut("mod+k", () => setOpen(open === "palette" ? undefined : "palette"));
  useShortcut("?", () => setOpen("keys"));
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
          onPress={() => setOpen(open === "drawer" ? undefined : "drawer")}
        />
        <Link to="/" className="brand desktop">
          <Logo />
        </Link>
        <ProjectSwitch nav={nav} />
        <span className="grow" />
        <button type="button" className="search-button desktop" onClick={() => setOpen("palette")}>
          <Search />
          <span className="grow truncate">Search or run a command</span>
          <kbd>Ctrl K</kbd>
        </button>
        <Button className="phone" icon={Search} label="Search" variant="quiet" onPress={() => setOpen("palette")} />
        <Operations />
        <ManualButton />
        <ThemeMenu />
        <AccountMenu nav={nav} onKeys={() => setOpen("keys")} />
      </header>
      <SideBar nav={nav} drawer={open === "drawer"} onFollow={close} />
      <main tabIndex={-1}>
        <Banner />
        <div className="content">{children}</div>
      </main>
      {open === "palette" && <Palette areas={areas} nav={nav} onClose={close} />}
      {open === "keys" && <Shortcuts onClose={close} />}
    </div>
  );
}

function SideBar({ nav, drawer, onFollow }: { nav: NavEntry[]; drawer: boolean; onFollow: () => void }) {
  const [folded, setFolded] = useState(localStorage.getItem(FOLDED) === "true");
  const path = useLocation({ select: ({ pathname }) => `${pathname.replace(new RegExp(`^${BASE}/`), "/")}/` });
  const current = nav.filter(({ to }) => path.startsWith(`${to}/`)).sort((a, b) => b.to.length - a.to.length)[0];
  const fold = () => {
    localStorage.setItem(FOLDED, String(!folded));
    setFolded(!folded);
  };
  return (
    <nav className={classes("side-bar", folded && !drawer && "folded", drawer && "drawer")} aria-label="Main">
      {SECTIONS.filter((section) => nav.some((entry) => entry.section === section)).map((section) => (
        <div key={section} className="side-section">
          {section && <p>{section}</p>}
          {nav
            .filter((entry) => entry.section === section)
            .map((entry) => (
              <Link
                key={entry.to}
                to={entry.to}
                aria-current={entry === current && "page"}
                title={folded ? entry.label : undefined}
                onClick={onFollow}
              >
                <entry.icon />
                <span>{entry.label}</span>
              </Link>
            ))}
        </div>
      ))}
      <Button
        className="desktop"
        icon={folded ? PanelLeftOpen : PanelLeftClose}
        label={folded ? "Expand side bar" : "Collapse side bar"}
        variant="quiet"
        onPress={fold}
      />
    </nav>
  );
}

function Banner() {
  const { state, currentAt } = useConnection();
  const [reason, now] = [useReadOnly(), useNow()];
  if (!reason) return null;
  const age = currentAt ? `is ${duration(Math.max(1, (now - currentAt) / 1000))} old` : "may be old";
  const until = state === "lost" ? "the console has reconnected" : "a majority of the members is in contact";
  return (
    <div className="banner">
      <Notice
        tone="warning"
        title={reason}
      >{`The data on this page ${age}. Changes are disabled until ${until}.`}</Notice>
    </div>
  );
}
