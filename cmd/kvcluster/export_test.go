package main

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	neturl "net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// workerFile has every field of both dialects, as export writes them.
const workerFile = `[
{"instance_id":7,"model_name":"m","routing_group":"eu","block_size":16,"dp_rank":1,"endpoint":"ipc:///nonexistent/a","replay_endpoint":"ipc:///nonexistent/b",
 "topic":"t","lora_name":"l","cache_salt":"s","count_copies":true,"no_full_reports":true,"pool":12,"serving_url":"http://127.0.0.1:1",
 "pull_address":":7777"},
{"instance_id":"pool","model_name":"m","routing_group":"tenant","block_size":32,"dp_rank":0,"endpoint":"ipc:///nonexistent/c","cache_salt":"x","type":"Mooncake",
 "pool_url":"http://127.0.0.1:1","pool_model":"tag_m","pool_parts":4,
 "hash_profile":{"strategy":"vllm_v1","algorithm":"sha256","python_hash_seed":"00","index_projection":"low64_be"}}]`

func TestExportRestoresEveryField(t *testing.T) {
	cleanEnvironment(t)
	url, file := serve(t), filepath.Join(t.TempDir(), "workers.json")
	want, err := parseWorkerFile([]byte(workerFile))
	if err != nil {
		t.Fatal(err)
	}
	importText := func(text string) (int, string) {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		code, out, errs := kvcluster(t, "import", file, "-s", url)
		return code, out + errs
	}
	if code, output := importText(workerFile); code != exitOK || !strings.Contains(output, "imported 2 ranks") {
		t.Fatalf("exit code %d: %s", code, output)
	}
	for _, text := range []string{ok(t, "export", "-s", url), ok(t, "workers", "--json", "-s", url)} {
		if got, err := parseWorkerFile([]byte(text)); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s reads as %+v: %v", text, got, err)
		}
		if code, output := importText(text); code != exitOK || !strings.Contains(output, "2 were already registered") {
			t.Errorf("exit code %d: %s", code, output)
		}
	}
	changed := strings.NewReplacer(`"topic":"t"`, `"topic":"u"`, `:"pool"`, `:"other"`).Replace(workerFile)
	if code, output := importText(changed); code != exitFailed || !strings.Contains(output, "worker 7 rank 1") || !strings.Contains(output, "imported 1 ranks") {
		t.Errorf("a conflict must be named and not stop the rest; exit code %d: %s", code, output)
	}
	if code, _, errs := kvcluster(t, "export", t.TempDir(), "-s", url); code != exitUsage {
		t.Errorf("export to a directory: exit code %d: %s", code, errs)
	}
	if code, _, errs := kvcluster(t, "replicas", "2", "-s", url); code != exitFailed || !strings.Contains(errs, "standalone") {
		t.Errorf("replicas of a standalone node: exit code %d: %s", code, errs)
	}
}

// A rank that is already registered needs no feature check, so a failing GET /status must not skip its drain.
func TestImportDrainsExistingRank(t *testing.T) {
	cleanEnvironment(t)
	url, file := serve(t), filepath.Join(t.TempDir(), "workers.json")
	target, err := neturl.Parse(url)
	if err != nil {
		t.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.Handle("/", relayTo(target))
	mux.Handle("/status", http.NotFoundHandler())
	front := httptest.NewServer(mux)
	defer front.Close()
	importText := func(text, server string) {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		ok(t, "import", file, "-s", server)
	}
	importText(workerFile, url)
	importText(strings.Replace(workerFile, `"topic"`, `"draining":true,"topic"`, 1), front.URL)
	if text := ok(t, "export", "-s", url); !strings.Contains(text, `"draining": true`) {
		t.Errorf("no worker is drained: %s", text)
	}
}

func TestBadWorkerFiles(t *testing.T) {
	const poolFields = `"pool_url":"http://127.0.0.1:1","pool_model":"tag_m","pool_parts":4,` // each implies the type
	edit := func(old, new string) string { return strings.Replace(workerFile, old, new, 1) }
	for text, want := range map[string]string{
		"":                                      "empty or truncated",
		workerFile[:100]:                        "empty or truncated",
		"null":                                  "one JSON array",
		"{}":                                    "one JSON array",
		workerFile + workerFile:                 "one JSON array",
		"[null]":                                "entry 1: instance_id",
		edit(`"topic"`, "topic"):                "line 3",
		edit("replay_", "relpay_"):              `entry 1: json: unknown field "relpay_endpoint"`,
		edit(":32", `:"32"`):                    "entry 2: block_size cannot be a JSON string",
		edit("ipc:///nonexistent/c", "nowhere"): "entry 2",
		edit("http://", ""):                     "entry 1: invalid serving URL",
		edit(`"tenant"`, `"eu"`):                "entry 2: block_size mismatch",
		edit(`:"pool"`, ":7"):                   "entry 2: instance 7 is already registered",
		edit("Mooncake", "other"):               "entry 2: unsupported type",
		edit("sha256", "md5"):                   "entry 2: unsupported algorithm",
		edit(":32", ":32.5"):                    "entry 2: block_size",
		edit(`"type":"Mooncake",`+"\n "+poolFields, ""):                           "requires type",
		strings.Replace(edit(`:"pool"`, `:"7"`), `"dp_rank":0`, `"dp_rank":1`, 1): "listed twice",
	} {
		if _, err := parseWorkerFile([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s\ngot %v, want %q", text, err, want)
		}
	}
}

func TestImportWarnsOfPaddedNames(t *testing.T) {
	cleanEnvironment(t)
	file := filepath.Join(t.TempDir(), "workers.json")
	for _, c := range []struct{ value, typed, warnedField string }{
		{`"m"`, `"m"`, ""},
		{`"m"`, `"m m"`, ""},
		{`"m"`, `"mö"`, ""},
		{`"m"`, `"m "`, "model_name"},
		{`"m"`, `"\u00a0m"`, "model_name"},
		{`"m"`, `"m\u00a0m"`, "model_name"},
		{`"m"`, `"m\u200bm"`, "model_name"},
		{`"t"`, `" t"`, "topic"},
		{`"s"`, `"s\ufeff"`, "cache_salt"},
	} {
		if err := os.WriteFile(file, []byte(strings.ReplaceAll(workerFile, c.value, c.typed)), 0o600); err != nil {
			t.Fatal(err)
		}
		code, _, errs := kvcluster(t, "import", "--dry-run", file)
		if code != 0 || strings.Count(errs, " differs from ") != min(len(c.warnedField), 1) || !strings.Contains(errs, c.warnedField) {
			t.Errorf("%s: exit code %d: %s", c.typed, code, errs)
		}
	}
}

func TestWorkerFileWithWholeFloats(t *testing.T) {
	plain := strings.Replace(workerFile, `"t"`, `"\"1.0 "`, 1)
	want, _ := parseWorkerFile([]byte(plain))
	got, err := parseWorkerFile([]byte(strings.NewReplacer(":7,", ":7.0,", ":16", ":16.00", ":0,", ":0.0,").Replace(plain)))
	if err != nil || !slices.Equal(got, want) || got[0].Topic != `"1.0 ` {
		t.Errorf("got %+v, %v", got, err)
	}
}

func TestRecoverRefusesOtherDirectories(t *testing.T) {
	cleanEnvironment(t)
	dir := t.TempDir()
	code, _, errs := kvcluster(t, "recover", dir, "--write")
	if files, _ := os.ReadDir(dir); code != exitFailed || !strings.Contains(errs, "not the data directory") || len(files) > 0 {
		t.Errorf("exit code %d, %d files were created: %s", code, len(files), errs)
	}
}

func FuzzWorkerFile(f *testing.F) {
	f.Add([]byte(workerFile))
	f.Add([]byte("\xef\xbb\xbf" + `[{"instance_id":1,"model_name":"m","block_size":4,"listeners":{"0":{"endpoint":"tcp://h:1"}}}]`))
	f.Fuzz(func(t *testing.T, raw []byte) {
		ranks, err := parseWorkerFile(raw)
		if err != nil || len(ranks) == 0 {
			return
		}
		written, err := json.Marshal(ranks)
		if again, rerr := parseWorkerFile(written); err != nil || rerr != nil || !slices.Equal(again, ranks) {
			t.Errorf("%s reads back as %+v: %v, %v", written, again, err, rerr)
		}
	})
}
