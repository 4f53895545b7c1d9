package engineapi

import (
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func TestRegistrationFollowsAllButTheChoices(t *testing.T) {
	engine := func(model, path string, blockSize uint32, otherNames ...string) Description {
		return Description{Model: model, ModelPath: path, BlockSize: blockSize, OtherNames: otherNames}
	}
	registered := func(maintainers string, chosen Choices) client.Registration {
		return engine("m", "/a", 16).Apply(client.Registration{Registration: api.Registration{Maintainers: maintainers}}, chosen)
	}
	chose := func(chosen Choices) client.Registration { return registered(catalog.OperatorMaintainer, chosen) }
	byRelease12 := func(chosen Choices) client.Registration {
		r := chose(chosen)
		r.Maintainers = catalog.OperatorMaintainer
		return r
	}
	alias := Choices{Model: "prod"}
	secondName := engine("m", "/a", 16, "prod").Apply(chose(Choices{}), alias)
	samePorts := func(d Description) Description {
		d.Sources = []Source{{}} // no registration here has an endpoint
		return d
	}
	for name, c := range map[string]struct {
		registered client.Registration
		now        Description
		want       Choices
	}{
		"new weights":                  {chose(Choices{}), engine("m", "/b", 16), Choices{"m", "/b", 16}},
		"another model at the path":    {chose(Choices{}), engine("n", "/a", 32), Choices{"n", "/a", 32}},
		"another model, no metrics":    {chose(Choices{}), engine("n", "/b", 0), Choices{"n", "/b", 0}},
		"no list and no metrics":       {chose(Choices{}), engine("", "", 0), Choices{"m", "/a", 16}},
		"flags that repeat the engine": {chose(Choices{"m", "/a", 16}), engine("m", "/b", 32), Choices{"m", "/b", 32}},
		"choices with new weights":     {chose(Choices{"prod", "/x", 64}), engine("m", "/b", 16), Choices{"prod", "/x", 64}},
		"choices for another model":    {chose(Choices{"prod", "/x", 64}), engine("n", "/a", 16), Choices{"n", "/a", 16}},
		"a size that fills a gap":      {chose(Choices{BlockSize: 64}), engine("n", "/b", 0), Choices{"n", "/b", 64}},
		"another model with the alias": {chose(alias), engine("n", "/b", 16, "prod"), Choices{"prod", "/b", 16}},
		"a router's registration":      {registered("router:a", Choices{}), engine("n", "/a", 16), Choices{"n", "/a", 16}},
		"1.2's alias":                  {byRelease12(alias), engine("m", "/a", 16), Choices{"prod", "/a", 16}},
		"1.2's choices":                {byRelease12(Choices{"", "/x", 64}), engine("m", "/a", 16), Choices{"m", "/x", 64}},
		"1.2's other model":            {byRelease12(Choices{}), engine("n", "/b", 16), Choices{"n", "/b", 16}},
		"1.2's other default name":     {byRelease12(Choices{Model: "/a"}), samePorts(engine("/b", "/b", 16)), Choices{"/b", "/b", 16}},
		"1.2's alias and path":         {byRelease12(Choices{"prod", "/x", 0}), samePorts(engine("m", "/a", 16)), Choices{"prod", "/x", 16}},
		"a new name before the old":    {chose(Choices{}), engine("n", "/a", 16, "m"), Choices{"m", "/a", 16}},
		"a second name that stays":     {secondName, engine("n", "/b", 16, "prod"), Choices{"prod", "/b", 16}},
		"a second name that is gone":   {secondName, engine("m", "/b", 16, "test"), Choices{"m", "/b", 16}},
	} {
		r := c.now.Follow(c.registered)
		if got := (Choices{r.Model, r.ModelPath, r.BlockSize}); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
		if again := c.now.Follow(r); again != r {
			t.Errorf("%s: %+v changes again, to %+v", name, r, again)
		}
	}
}

func FuzzRecord(f *testing.F) {
	f.Add("operator,engine:model=a%2Cb&block_size=16", "org/a,b&c=d", "/models/a b", uint32(16))
	f.Fuzz(func(t *testing.T, maintainers, model, path string, blockSize uint32) {
		_, others := readRecord(maintainers)
		want := record{model, path, blockSize, blockSize%2 == 0}
		if got, rest := readRecord(others + "," + want.String()); got != want || rest != others {
			t.Errorf("read %+v and %q, want %+v and %q", got, rest, want, others)
		}
	})
}

// Pod discovery, routers, nodes and kvcluster register all read this description.
func TestSGLangIsDescribedByItsOwnNameAfterAnUpdateOfItsWeights(t *testing.T) {
	d, err := canned{
		"/server_info": `{"served_model_name":"m","model_path":"/step-1","kv_events":{"endpoint_host":"*","endpoint_port_base":5557,"block_size":64}}`,
		"/v1/models":   `{"data":[{"id":"/step-2","root":"/step-2","owned_by":"sglang"}]}`,
	}.at("pod").Describe(t.Context())
	if err != nil || d.Model != "m" || d.OtherNames != nil {
		t.Errorf("got %+v, %v", d, err)
	}
}
