// A table that is filtered, sorted and paged in the browser, so that its DOM stays small.
import { plural, updateRows, updateText, whole } from "./dom.js";
import { hasTerm, searchTerms } from "./search.js";

const pageSize = 25;
const collator = new Intl.Collator("en", { numeric: true });

export class Table {
  rows = [];
  page = 0;
  descending = true;
  noun = "rank";

  // Rows have an id and a rank. The options are the first sort column, emptyText, noun, and three
  // functions of a row: searchText (which also receives the term), sortKey (which also receives the column) and render.
  constructor(section, options) {
    Object.assign(this, options);
    const find = (selector) => section.querySelector(selector);
    Object.assign(this, { search: find("[type=search]"), count: find(".count"), body: find("tbody"), pager: find(".pager") });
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
    const terms = searchTerms(this.search);
    const isNamed = (row) => terms.includes(row.id.toLowerCase());
    const matches = this.rows
      .filter((row) => terms.every((term) => hasTerm(this.searchText(row, term), term)))
      .sort((a, b) => isNamed(b) - isNamed(a) || this.compare(a, b));
    const pages = Math.max(1, Math.ceil(matches.length / pageSize));
    this.page = Math.max(0, Math.min(this.page, pages - 1));

    updateText(this.count, this.rows.length === 0
      ? this.emptyText
      : `${matches.length < this.rows.length ? `${whole(matches.length)} of ` : ""}${plural(this.rows.length, this.noun)}`);
    for (const th of this.headers) {
      th.ariaSort = th.dataset.sort !== this.column ? null : this.descending ? "descending" : "ascending";
    }
    updateRows(this.body, matches.slice(this.page * pageSize, (this.page + 1) * pageSize).map(this.render));
    this.pager.hidden = pages === 1;
    updateText(this.position, `Page ${this.page + 1} of ${pages}`);
    // A disabled button would lose the focus.
    this.previous.ariaDisabled = this.page === 0;
    this.next.ariaDisabled = this.page === pages - 1;
  }
}
