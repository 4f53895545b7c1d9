// A table that is filtered, sorted and paged in the browser, so that its DOM stays small.
import { plural, update, whole } from "./dom.js";

const pageSize = 25;
const collator = new Intl.Collator("en", { numeric: true });

export class Table {
  rows = [];
  page = 0;
  descending = true;

  // Rows have an id and a rank. The options are the first sort column, emptyText, and three
  // functions of a row: searchText, sortKey (which also receives the column) and render.
  constructor(section, options) {
    Object.assign(this, options);
    const find = (selector) => section.querySelector(selector);
    Object.assign(this, { search: find("[type=search]"), count: find("h2 .muted"), body: find("tbody"), pager: find(".pager") });
    [this.previous, this.position, this.next] = this.pager.children;
    this.headers = section.querySelectorAll("th");

    this.search.oninput = () => this.change({ page: 0 });
    this.previous.onclick = () => this.change({ page: this.page - 1 });
    this.next.onclick = () => this.change({ page: this.page + 1 });
    for (const th of this.headers) {
      const column = th.dataset.sort;
      th.onclick = () => this.change({ page: 0, column, descending: this.column === column ? !this.descending : th.matches(".number") });
    }
  }

  show(rows) {
    this.change({ rows });
  }

  change(edit) {
    Object.assign(this, edit);
    this.draw();
  }

  compare(a, b) {
    const [x, y] = [this.sortKey(a, this.column), this.sortKey(b, this.column)];
    const order = typeof x === "string" ? collator.compare(x, y) : x - y;
    return (this.descending ? -order : order) || collator.compare(a.id, b.id) || a.rank - b.rank;
  }

  draw() {
    const terms = this.search.value.toLowerCase().split(/\s+/);
    const matches = this.rows.filter((row) => {
      const text = this.searchText(row).toLowerCase();
      return terms.every((term) => text.includes(term));
    }).sort((a, b) => this.compare(a, b));
    const pages = Math.max(1, Math.ceil(matches.length / pageSize));
    this.page = Math.min(this.page, pages - 1);

    this.count.textContent = this.rows.length === 0
      ? this.emptyText
      : `${matches.length < this.rows.length ? `${whole(matches.length)} of ` : ""}${plural(this.rows.length, "rank")}`;
    for (const th of this.headers) {
      th.ariaSort = th.dataset.sort !== this.column ? null : this.descending ? "descending" : "ascending";
    }
    update(this.body, matches.slice(this.page * pageSize, (this.page + 1) * pageSize).map(this.render));
    this.pager.hidden = pages === 1;
    this.position.textContent = `Page ${this.page + 1} of ${pages}`;
    this.previous.disabled = this.page === 0;
    this.next.disabled = this.page === pages - 1;
  }
}
