// The current page, kept in the fragment as `#/page?query`.

import { createStore } from "./store";

function parse() {
  const [page = "", query] = location.hash.replace(/^#\/?/, "").split("?");
  return { page, query: new URLSearchParams(query) };
}

const route = createStore(parse());
addEventListener("hashchange", () => route.set(parse()));

export const useRoute = route.useValue;

export function link(page: string, query?: Record<string, string>) {
  return query ? `#/${page}?${new URLSearchParams(query).toString()}` : `#/${page}`;
}

export function navigate(page: string, query?: Record<string, string>) {
  location.hash = link(page, query);
  route.set(parse());
}
