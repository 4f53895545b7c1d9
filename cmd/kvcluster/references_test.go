package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/workerfile"
)

func TestOmittedValuesAreTheOnlyOnesThatFit(t *testing.T) {
	cleanEnvironment(t)
	t.Setenv("KVCLUSTER_SERVER", serve(t))
	register := func(id, rest string) []string {
		return append([]string{"register", id, "ipc:///nonexistent/" + id + fmt.Sprint(len(rest))}, strings.Fields(rest)...)
	}
	expect := func(want string) {
		t.Helper()
		var got []string
		for _, r := range parsed[[]workerfile.Entry](t, ok(t, "export")) {
			got = append(got, fmt.Sprintf("%s/%d %s %s %d", r.Instance, r.Rank, r.Model, r.Group, r.BlockSize))
		}
		if strings.Join(got, ", ") != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	fails(t, exitUsage, register("a", "-m m -g eu"), "--block-size")
	ok(t, register("a", "-m m -g eu -b 32")...)
	ok(t, register("a", "--rank 1")...)
	ok(t, register("b", "-m m -g eu")...)
	ok(t, register("p", "--mooncake")...)
	expect("a/0 m eu 32, a/1 m eu 32, b/0 m eu 32, p/0 m eu 32")

	fails(t, exitUsage, register("c", ""), "--model")          // it may be a new model
	fails(t, exitUsage, register("c", "-m m"), "--block-size") // it is the first of the default group
	for _, wrong := range [][]string{register("c", "-m m -g eu -b 16"), register("q", "--mooncake -b 16"), register("a", "--rank 2 -b 16")} {
		fails(t, exitFailed, wrong, `16 tokens per block, but the workers of model "m" in routing group "eu" have 32`)
	}
	file := inputFile(t, `[{"instance_id":"c","model_name":"m","routing_group":"eu","block_size":16,"endpoint":"ipc:///nonexistent/c"}]`)
	fails(t, exitFailed, []string{"import", file}, `16 tokens per block, but`)
	ok(t, register("c", "-m m -g us -b 16")...)
	fails(t, exitUsage, register("q", "--mooncake"), "--group")

	fails(t, exitNotFound, []string{"unregister", "a", "-m", "other"}, `its model is "m"`)
	fails(t, exitNotFound, []string{"unregister", "a", "-g", "us"}, "routing_group=eu")
	fails(t, exitNotFound, []string{"unregister", "z"}, "not found")
	ok(t, "unregister", "a", "--rank", "0")
	ok(t, "unregister", "b")
	ok(t, "unregister", "c")
	expect("a/1 m eu 32, p/0 m eu 32")
}

func TestDefaultsNeverChooseBetweenTwoModels(t *testing.T) {
	cleanEnvironment(t)
	t.Setenv("KVCLUSTER_SERVER", serve(t))
	ok(t, "register", "7", "ipc:///nonexistent/a", "-m", "m", "-b", "16")
	ok(t, "register", "007", "ipc:///nonexistent/b", "-m", "n", "-g", "eu", "-b", "32")
	fails(t, exitUsage, []string{"register", "p", "ipc:///nonexistent/p", "--mooncake"}, "several models")
	for _, wrong := range []string{"007 -m m", "007 -m m --rank 0", "007 -g default", "7 -g eu --rank 0", "07"} {
		fails(t, exitNotFound, strings.Fields("unregister "+wrong), "unregister")
	}
	ok(t, "unregister", "007")
	if left := parsed[[]workerfile.Entry](t, ok(t, "export")); len(left) != 1 || left[0].Instance != "7" {
		t.Errorf("left: %+v", left)
	}
}

func TestRepeatedRegistrationMayOmitThePoolsFields(t *testing.T) {
	cleanEnvironment(t)
	t.Setenv("KVCLUSTER_SERVER", serve(t))
	master := fmt.Sprint("127.0.0.1:", closedPort(t))
	pool := "register p tcp://" + master + " -m m -b 16 "
	const engine = "register e ipc:///nonexistent/e -m m -b 16 "
	ok(t, strings.Fields(pool+"--pool-model x --pool-parts 2 --pool-url http://"+master)...)
	ok(t, strings.Fields(engine+"--pool p")...)
	before := ok(t, "export")
	for _, line := range []string{pool + "--mooncake", pool + "--pool-parts 2", engine} {
		if out := ok(t, strings.Fields(line)...); !strings.Contains(out, "already registered") {
			t.Errorf("%s: %s", line, out)
		}
	}
	fails(t, exitFailed, strings.Fields(pool+"--mooncake --topic other"), "to change it")
	if after := ok(t, "export"); after != before {
		t.Errorf("got %s, want %s", after, before)
	}
}

func TestWrongReferencesAreReported(t *testing.T) {
	cleanEnvironment(t)
	t.Setenv("KVCLUSTER_SERVER", serve(t))
	entry := func(id, model, rest string) string {
		return fmt.Sprintf(`{"instance_id":%q,"model_name":%q,"block_size":16,"endpoint":"ipc:///nonexistent/%s",%s}`, id, model, id, rest)
	}
	importing := func(entries ...string) []string {
		return []string{"import", inputFile(t, "["+strings.Join(entries, ",")+"]")}
	}
	for _, right := range [][]string{
		importing(entry("a", "m", `"pool":"shared","serving_url":"http://127.0.0.1:1"`), entry("shared", "m", `"type":"Mooncake"`)),
		importing(entry("b", "m", `"pool":"shared"`), entry("c", "m", `"pool":"none"`)),
	} {
		if code, _, errs := kvcluster(t, right...); code != exitOK || errs != "" {
			t.Errorf("exit code %d: %s", code, errs)
		}
	}
	fails(t, exitOK, importing(entry("typo", "m", `"pool":"sharde"`)), `no known pool has the ID "sharde"`)
	fails(t, exitOK, importing(entry("engine", "m", `"pool":"a"`)), `no known pool has the ID "a"`)
	fails(t, exitOK, importing(entry("other", "n", `"pool":"shared"`)), `"shared" belongs to model "m"`)
	fails(t, exitOK, []string{"register", "d", "ipc:///nonexistent/d", "-m", "m", "-b", "16", "--pool", "pol"}, `no known pool has the ID "pol"`)
	awaitOutput(t, "4 workers naming a pool that the model and routing group lack", true, "status")

	fails(t, exitOK, importing(entry("copy", "m", `"serving_url":"http://127.0.0.1:1/"`)), `the serving URL "http://127.0.0.1:1/" of worker "a"`)
	fails(t, exitOK, []string{"register", "twin", "ipc:///nonexistent/a", "-m", "m", "-b", "16", "--lora", "sql "}, `lora_name "sql " differs from "sql"`)
	awaitOutput(t, "1 worker registered with another worker's address", true, "status")
}

// Each text of a worker file either is refused with a non-breaking space at its end, or gets a warning.
func TestPaddingIsNamedInEveryField(t *testing.T) {
	const file = `[{"instance_id":"a|","model_name":"m|","routing_group":"g|","block_size":16,"endpoint":"ipc:///nonexistent/a|",
	"replay_endpoint":"ipc:///nonexistent/r|","topic":"t|","lora_name":"l|","cache_salt":"s|","serving_url":"http://127.0.0.1:1/x|","model_path":"/m|"},
	{"instance_id":"p","model_name":"n","block_size":16,"endpoint":"tcp://127.0.0.1:2|","type":"Mooncake|","pool_url":"http://127.0.0.1:3/x|",
	"pool_model":"n|","pool_standbys":"tcp://127.0.0.1:4|"}]`
	parts := strings.Split(file, "|")
	ok(t, "import", "--dry-run", inputFile(t, strings.Join(parts, "")))
	for i := 1; i < len(parts); i++ {
		padded := strings.Join(parts[:i], "") + "\u00a0" + strings.Join(parts[i:], "")
		if _, _, errs := kvcluster(t, "import", "--dry-run", inputFile(t, padded)); !strings.Contains(errs, `\u00a0`) {
			t.Errorf("after %s: %q", parts[i-1], errs)
		}
	}
}
