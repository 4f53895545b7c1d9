package main

import (
	"net/http"
	"strings"
	"testing"
)

const missingKey = "/nonexistent/cluster.key"

func TestSettingsOfNodesStopNoCommand(t *testing.T) {
	cleanEnvironment(t)
	url := serve(t)
	token := inputFile(t, strings.Repeat("t", 32))
	shared := inputFile(t, "data: /nonexistent\nkey-file: "+missingKey+"\naccess-log: /nonexistent/log\nadmin-token-file: /nonexistent/token\n")
	if code, _, errs := kvcluster(t, "workers", "-s", url, "-c", shared); code != exitOK || !strings.Contains(errs, missingKey) {
		t.Errorf("workers: exit code %d: %s", code, errs)
	}
	// The invalid port ends a router after it has read its files.
	const started = "invalid --listen"
	for line, want := range map[string]string{
		"proxy -s URL -c SHARED --token-file TOKEN":                     started,
		"picker -s URL -c SHARED":                                       started,
		"proxy http://h -s URL -c SHARED":                               started,
		"proxy -s URL --key-file " + missingKey + " --token-file TOKEN": started,
		"proxy -s URL --key-file " + missingKey:                         "--key-file: " + missingKey,
		"proxy http://h -c OWNKEY":                                      "--key-file: " + missingKey,
		"proxy -s URL -c OWNLOG":                                        "--access-log",
		"proxy -s URL -c SHARED --access-log /nonexistent/typed":        "--access-log: access log: open /nonexistent/typed",
	} {
		line = strings.NewReplacer("URL", url, "SHARED", shared, "TOKEN", token,
			"OWNKEY", inputFile(t, "key-file: "+missingKey), "OWNLOG", inputFile(t, "access-log: /nonexistent/log")).Replace(line)
		if code, _, errs := kvcluster(t, append(strings.Fields(line), "--listen=x")...); code != exitUsage || !strings.Contains(errs, want) {
			t.Errorf("%s: exit code %d, want %q in: %s", line, code, want, errs)
		}
	}
	if code, _, errs := kvcluster(t, "token", "query", "-c", shared); code != exitUsage || !strings.Contains(errs, missingKey) {
		t.Errorf("token: exit code %d: %s", code, errs)
	}
	t.Setenv("KVCLUSTER_KEY_FILE", missingKey)
	if code, _, errs := kvcluster(t, "workers", "-s", url); code != exitOK {
		t.Errorf("workers with the variable: exit code %d: %s", code, errs)
	}
}

func TestInvisibleCharacterOfASettingIsNamed(t *testing.T) {
	cleanEnvironment(t)
	const endsNode, noNode = "--lanes=1000", "--server=:"
	check := func(want string, args ...string) {
		t.Helper()
		_, _, errs := kvcluster(t, args...)
		if !strings.Contains(errs, want) || strings.Count(errs, "an invisible character") != min(len(want), 1) {
			t.Errorf("%q: want %q in: %s", args, want, errs)
		}
	}
	check("setting=--model-name character=U+00A0", "serve", endsNode, "-c", inputFile(t, "model-name: support\u00a0chat\n"))
	check("setting=--model-name character=U+0020", "serve", endsNode, "--model-name=chat ")
	check("setting=--node-flag character=U+200B", "proxy", "http://h", "--listen=x", "--node-flag=model-name=a\u200bb")
	check("setting=--model character=U+00A0", "query", noNode, "--tokens=1\n2", "-m", "a\u00a0b")
	check("setting=<instance> character=U+FEFF", "unregister", noNode, "\ufeffa")
	check("", "serve", endsNode, "--model-name=support chat, é 模型", "--peers=http://a, http://b")
	fails(t, exitUsage, []string{"serve", "-c", inputFile(t, "zone: a\r\nname:\u00a0b\r\nlanes: 1000\r\n")}, "line 2 has the invisible character U+00A0")
	t.Setenv("KVCLUSTER_ROUTING_GROUP", "a\r")
	check("setting=--routing-group character=U+000D", "serve", endsNode)
}

func TestInvisibleCharacterOfARegistrationIsNamed(t *testing.T) {
	cleanEnvironment(t)
	body := `{"instance_id":"a","endpoint":"ipc:///nonexistent/a","model_name":"support\u00a0chat","block_size":16}`
	resp, err := http.Post(serve(t)+"/register", "application/json", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	if got := resp.Header.Get("X-Kvcluster-Warning"); resp.StatusCode != http.StatusCreated || got != "model_name has the invisible character U+00A0" {
		t.Errorf("HTTP %d with the warning %q", resp.StatusCode, got)
	}
}
