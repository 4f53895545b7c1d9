package resources

import (
	"math"
	"testing"
	"testing/fstest"
)

func machine(groups string, files map[string]string) fstest.MapFS {
	root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(groups)}}
	for name, text := range files {
		root["sys/fs/cgroup/"+name] = &fstest.MapFile{Data: []byte(text + "\n")}
	}
	return root
}

func TestMemoryLimit(t *testing.T) {
	type files = map[string]string
	for name, c := range map[string]struct {
		groups string
		files  files
		want   uint64
	}{
		"no cgroups":         {"", nil, 0},
		"v2 container":       {"0::/\n", files{"memory.max": "2048", "memory.high": "max"}, 2048},
		"v2 unlimited":       {"0::/\n", files{"memory.max": "max"}, 0},
		"v2 limit on a pod":  {"0::/pod/c\n", files{"pod/c/memory.max": "max", "pod/memory.max": "512", "other/memory.max": "1"}, 512},
		"v2 MemoryHigh":      {"0::/unit\n", files{"unit/memory.max": "48", "unit/memory.high": "40"}, 40},
		"v1 container":       {"5:cpu:/x\n4:memory:/docker/abc\n0::/\n", files{"memory/memory.limit_in_bytes": "4096"}, 4096},
		"v1 hidden parent":   {"4:memory:/ecs/task/c\n", files{"memory/memory.limit_in_bytes": "9223372036854771712", "memory/memory.stat": "hierarchical_memory_limit 4096"}, 4096},
		"v1 no parent limit": {"4:memory:/\n", files{"memory/memory.stat": "hierarchical_memory_limit 9223372036854771712"}, 0},
		"v1 unlimited":       {"4:memory:/\n", files{"memory/memory.limit_in_bytes": "9223372036854771712"}, 0},
	} {
		if got := memoryLimit(machine(c.groups, c.files)); got != c.want {
			t.Errorf("%s: limit %d, want %d", name, got, c.want)
		}
	}
}

func FuzzMemoryLimit(f *testing.F) {
	f.Add("0::/../a\n4:cpu,memory:b\n", "17")
	f.Fuzz(func(t *testing.T, groups, limit string) {
		if got := memoryLimit(machine(groups, map[string]string{"memory.max": limit})); got >= unlimited {
			t.Errorf("limit %d, want 0 for none", got)
		}
	})
}

func TestSoftLimit(t *testing.T) {
	const mib = 1 << 20
	for name, c := range map[string]struct {
		limit uint64
		usage usage
		want  int64
	}{
		"no limit":               {0, usage{900 * mib, 100 * mib, 40 * mib, 0}, math.MaxInt64},
		"the index takes a part": {1000 * mib, usage{600 * mib, 100 * mib, 40 * mib, 0}, 400 * mib},
		"the index takes all":    {1000 * mib, usage{1100 * mib, 100 * mib, 40 * mib, 0}, 60 * mib},
		"requests":               {1000 * mib, usage{1100 * mib, 100 * mib, 40 * mib, 30 * mib}, 90 * mib},
		"a tiny heap":            {1000 * mib, usage{990 * mib, 10 * mib, 4 * mib, 0}, 20 * mib},
		"RSS is unknown":         {1000 * mib, usage{0, 100 * mib, 40 * mib, 0}, 900 * mib},
	} {
		if got := softLimit(c.limit, c.usage); got != c.want {
			t.Errorf("%s: soft limit %d, want %d", name, got, c.want)
		}
	}
}

func TestReadUsage(t *testing.T) {
	if u := readUsage(); u.resident == 0 || u.needed == 0 || u.needed > u.runtime {
		t.Errorf("usage %+v", u)
	}
}
