// Fields that choose local and directory users and groups.

import { useQuery } from "@tanstack/react-query";
import { Globe, User, Users, X } from "lucide-react";
import { useEffect, useId, useRef, useState, type KeyboardEvent, type ReactNode } from "react";
import { api, call, type Reply } from "../api/client";
import { Button } from "./basics";

export type Principal = Reply<"/v1/identity/principal">;

const TYPING_PAUSE_MS = 200;

const GUEST: Principal = { who: "uid:65534", name: "guest" };

const isAccount = ({ who, name }: Principal) => who.startsWith("gid:") || (who.startsWith("uid:") && name !== who);

/** The spelling in a share's lists, where `+N` is always a group id. */
export const accountName = ({ who, name }: Principal) => (name === who ? `+${who.slice("gid:".length)}` : name);

export function PrincipalName({ who, name }: { who: string; name?: string }) {
  const [Icon, kind] = /^(uid:|owner@)/.test(who)
    ? [User, "User"]
    : /^(gid:|group@)/.test(who)
      ? [Users, "Group"]
      : [Globe, "Built-in"];
  return (
    <span className="principal" title={who}>
      <Icon aria-label={kind} />
      {name ?? who}
    </span>
  );
}

interface Props {
  label: string;
  hint?: string;
  /** Offers only users, or only groups. */
  only?: "uid:" | "gid:";
  /** Offers only the accounts that a share can name. */
  accounts?: boolean;
  required?: boolean;
}

function useSearch(text: string, enabled: boolean) {
  const [asked, setAsked] = useState(text);
  useEffect(() => {
    const timer = setTimeout(() => setAsked(text), TYPING_PAUSE_MS);
    return () => clearTimeout(timer);
  }, [text]);
  // The key is what is typed, so that Enter never picks a result of an earlier text.
  return useQuery({
    queryKey: ["principals", text],
    queryFn: () => call(api.GET("/v1/identity/search", { params: { query: { text } } })),
    enabled: enabled && asked === text,
  });
}

export function Picker(props: Props & { onPick: (principal: Principal) => void; children?: ReactNode }) {
  const id = useId();
  const input = useRef<HTMLInputElement>(null);
  const [text, setText] = useState("");
  const [open, setOpen] = useState(false);
  const [active, setActive] = useState(0);
  const { data, error } = useSearch(text, open);
  const found = (data?.principals ?? []).filter(
    (it) => it.who.startsWith(props.only ?? "") && (!props.accounts || isAccount(it)),
  );
  if (props.accounts && text === GUEST.name && !found.some((it) => it.name === text)) found.push(GUEST);
  const note = error?.message ?? data?.problem ?? (!data ? "Searching…" : found.length === 0 && "Nothing found");
  // A form must not drop a name that was typed but not chosen.
  useEffect(() => input.current?.setCustomValidity(text ? "Choose a name from the list." : ""), [text]);
  useEffect(() => {
    document.getElementById(`${id}-${active}`)?.scrollIntoView({ block: "nearest" });
  }, [id, active, data]);
  function type(text: string, open: boolean) {
    setText(text);
    setOpen(open);
    setActive(0);
  }
  function pick(principal?: Principal) {
    if (!principal) return;
    props.onPick(principal);
    type("", false);
  }
  function onKeyDown(event: KeyboardEvent) {
    if (event.key === "ArrowDown" && !open) setOpen(true);
    else if (!open) return;
    else if (event.key === "ArrowDown") setActive(active + 1 < found.length ? active + 1 : 0);
    else if (event.key === "ArrowUp") setActive(Math.max(active - 1, 0));
    else if (event.key === "Enter") pick(found[active]);
    else if (event.key === "Escape") setOpen(false);
    else return;
    event.preventDefault();
  }
  const kinds = props.only === "uid:" ? "users" : props.only ? "groups" : "users and groups";
  return (
    <div className="field">
      <label htmlFor={id}>{props.label}</label>
      <div className="picker">
        <input
          ref={input}
          id={id}
          role="combobox"
          required={props.required}
          aria-expanded={open}
          aria-controls={`${id}-list`}
          aria-activedescendant={open && found[active] ? `${id}-${active}` : undefined}
          autoComplete="off"
          spellCheck={false}
          placeholder={`Search ${kinds}`}
          value={text}
          onChange={(event) => type(event.target.value, true)}
          onClick={() => setOpen(true)}
          onBlur={() => setOpen(false)}
          onKeyDown={onKeyDown}
        />
        {open && (
          <div className="choices" tabIndex={-1} onMouseDown={(event) => event.preventDefault()}>
            <div id={`${id}-list`} role="listbox" aria-label="Matches">
              {found.map((it, n) => (
                <div key={it.who} id={`${id}-${n}`} role="option" aria-selected={n === active} onClick={() => pick(it)}>
                  <PrincipalName {...it} />
                </div>
              ))}
            </div>
            {note && <small>{note}</small>}
          </div>
        )}
      </div>
      {props.children}
      {props.hint && <small>{props.hint}</small>}
    </div>
  );
}

/** A form field for one of a share's lists. Its values, `Values.checked(name)`, are `USER` and `@GROUP`. */
export function AccountsInput({ name, initial = [], ...props }: Props & { name: string; initial?: string[] }) {
  const [chosen, setChosen] = useState([...new Set(initial)]);
  const add = (it: Principal) =>
    setChosen([...new Set([...chosen, (it.who.startsWith("gid:") ? "@" : "") + accountName(it)])]);
  return (
    <Picker {...props} accounts onPick={add}>
      {chosen.map((entry) => (
        <div key={entry} className="chosen">
          <input type="hidden" name={name} value={entry} />
          <span className="principal">
            {entry.startsWith("@") ? <Users aria-label="Group" /> : <User aria-label="User" />}
            {entry.replace(/^@/, "")}
          </span>
          <Button
            label={`Remove ${entry}`}
            icon={X}
            look="icon"
            onClick={() => setChosen(chosen.filter((it) => it !== entry))}
          />
        </div>
      ))}
    </Picker>
  );
}

/** A form field whose values are `Values.checked(name)`. With `single` it always has exactly one. */
export function PrincipalsInput({ name, single, ...props }: Props & { name: string; single?: Principal }) {
  const [chosen, setChosen] = useState(single ? [single] : []);
  const without = ({ who }: Principal) => chosen.filter((it) => it.who !== who);
  return (
    <Picker {...props} onPick={(it) => setChosen(single ? [it] : [...without(it), it])}>
      {chosen.map((it) => (
        <div key={it.who} className="chosen">
          <input type="hidden" name={name} value={it.who} />
          <PrincipalName {...it} />
          {!single && (
            <Button label={`Remove ${it.name}`} icon={X} look="icon" onClick={() => setChosen(without(it))} />
          )}
        </div>
      ))}
    </Picker>
  );
}

/** A required form field for one account. `Values.text(name)` is its name, and `${name}_id` has its uid or gid. */
export function AccountInput({ name, ...props }: Props & { name: string }) {
  const [chosen, setChosen] = useState<Principal>();
  const id = chosen?.who.split(":")[1];
  return (
    <Picker {...props} required={!chosen} onPick={setChosen}>
      {chosen && (
        <div className="chosen">
          <input type="hidden" name={name} value={chosen.name === chosen.who ? id : chosen.name} />
          <input type="hidden" name={`${name}_id`} value={id} />
          <PrincipalName {...chosen} />
        </div>
      )}
    </Picker>
  );
}
