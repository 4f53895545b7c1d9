// Asks for a bearer token after HTTP 401. The token stays in this tab's session storage.
import { $ } from "./dom.js";

const storageKey = "kvcluster-token";
const form = $("#sign-in");

export function authorization() {
  const token = sessionStorage.getItem(storageKey);
  return token ? { Authorization: `Bearer ${token}` } : {};
}

export function showSignIn(needed) {
  form.hidden = !needed;
}

form.addEventListener("submit", (event) => {
  event.preventDefault();
  sessionStorage.setItem(storageKey, form.elements.token.value.trim());
  form.reset();
});
