// Page, card, button, badge, meter and notice.

import { CircleAlert, CircleCheck, Info, TriangleAlert, type LucideIcon } from "lucide-react";
import { useEffect, type ComponentProps, type ReactNode } from "react";

export type Tone = "good" | "warning" | "critical" | "info" | "neutral";

export const TONE_ICONS = {
  good: CircleCheck,
  warning: TriangleAlert,
  critical: CircleAlert,
  info: Info,
  neutral: Info,
};

interface Section {
  title: string;
  about?: ReactNode;
  actions?: ReactNode;
  children: ReactNode;
}

export function Page({ title, about, actions, children }: Section) {
  useEffect(() => {
    document.title = `${title} · Plexus`;
  }, [title]);
  return (
    <>
      <header className="page-header">
        <div>
          <h1>{title}</h1>
          {about && <p className="muted">{about}</p>}
        </div>
        <div className="actions">{actions}</div>
      </header>
      {children}
    </>
  );
}

export function Card({ title, about, actions, children }: Partial<Section>) {
  return (
    <section className="card" aria-label={title}>
      {title && (
        <header>
          <div>
            <h2>{title}</h2>
            {about && <p className="muted">{about}</p>}
          </div>
          <div className="actions">{actions}</div>
        </header>
      )}
      {children}
    </section>
  );
}

export interface ButtonLook {
  label: string;
  icon?: LucideIcon;
  /** `icon` shows no text; the label is its tooltip and accessible name. */
  look?: "primary" | "danger" | "plain" | "small" | "icon";
}

export function Button({ label, icon: Icon, look = "plain", ...rest }: ButtonLook & ComponentProps<"button">) {
  const named = look === "icon" ? { "aria-label": label, title: label } : {};
  return (
    <button type="button" className={`button ${look}`} {...named} {...rest}>
      {Icon && <Icon aria-hidden />}
      {look !== "icon" && label}
    </button>
  );
}

export function LinkButton({ label, icon: Icon, look = "plain", ...rest }: ButtonLook & ComponentProps<"a">) {
  const named = look === "icon" ? { "aria-label": label, title: label } : {};
  return (
    <a className={`button ${look}`} {...named} {...rest}>
      {Icon && <Icon aria-hidden />}
      {look !== "icon" && label}
    </a>
  );
}

export function Badge({ tone = "neutral", children }: { tone?: Tone; children: ReactNode }) {
  return <span className={`badge ${tone}`}>{children}</span>;
}

export function Meter({ label, value, total, tone }: { label: string; value: number; total: number; tone?: Tone }) {
  const percent = total > 0 ? Math.min(100, (100 * value) / total) : 0;
  const fullness = percent >= 95 ? "critical" : percent >= 85 ? "warning" : "info";
  return (
    <div
      className={`meter ${tone ?? fullness}`}
      role="progressbar"
      aria-label={label}
      aria-valuenow={Math.round(percent)}
    >
      <div style={{ width: `${percent}%` }} />
    </div>
  );
}

export function Notice({ tone = "info", children }: { tone?: Tone; children: ReactNode }) {
  const Icon = TONE_ICONS[tone];
  return (
    <div className={`notice ${tone}`} role={tone === "critical" ? "alert" : "note"}>
      <Icon aria-hidden />
      <div>{children}</div>
    </div>
  );
}

/** A message of the daemon as a sentence, with its `commands` set as code. */
export function Message({ text }: { text: string }) {
  const parts = (text.charAt(0).toUpperCase() + text.slice(1)).split("`");
  return parts.map((part, n) => (n % 2 === 1 ? <code key={n}>{part}</code> : part));
}

export function Empty({ icon: Icon, title, children }: { icon: LucideIcon; title: string; children?: ReactNode }) {
  return (
    <div className="empty">
      <Icon aria-hidden />
      <strong>{title}</strong>
      <div className="muted">{children}</div>
    </div>
  );
}

export function Facts({ facts }: { facts: [string, ReactNode][] }) {
  return (
    <dl className="facts">
      {facts.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

export function Segments<T>(props: { label: string; value: T; options: [T, string][]; onChange: (value: T) => void }) {
  return (
    <div className="segments" role="group" aria-label={props.label}>
      {props.options.map(([value, text]) => (
        <button key={text} type="button" aria-pressed={value === props.value} onClick={() => props.onChange(value)}>
          {text}
        </button>
      ))}
    </div>
  );
}
