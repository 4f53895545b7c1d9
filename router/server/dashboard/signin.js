// Asks for a bearer token after HTTP 401. The token stays in this tab's session storage.
import { $ } from "./dom.js";

const storageKey = "kvcluster-token";
const form = $("#sign-in");

export function authorization() {
  const token = sessionStorage.getItem(storageKey);
  return token ? { Authorization: `Bearer ${token}` } : {};
}

export function showSignIn(needed) {
  if (form.hidden !== needed) return;
  const hadFocus = form.contains(document.activeElement);
  form.hidden = !needed;
  if (needed) form.elements.token.focus();
  else if (hadFocus) $("main").focus({ preventScroll: true });
}

// initSignIn calls onToken after each token that the user enters.
export function initSignIn(onToken) {
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    sessionStorage.setItem(storageKey, form.elements.token.value.trim());
    form.reset();
    form.elements.token.focus(); // for another try, if the node refuses this token
    onToken();
  });
}
