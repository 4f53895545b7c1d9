package query

import (
	"maps"
	"slices"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
)

func TestOpenAPIListsEveryRequestField(t *testing.T) {
	spec, err := openapi3.NewLoader().LoadFromFile("../../../../docs/openapi.yaml")
	if err != nil {
		t.Fatal(err)
	}
	// Accepted for compatibility with Mooncake's clients and Dynamo's earlier ones.
	aliases := fieldsOf(fModel, fModelname, fTenant, fBlockHash, fAdditionalSalt, fAdditionalsalt)
	hashQuery := QueryByHashBody
	hashQuery.accept &^= fieldsOf(fCacheSalt) // parsed only to be rejected
	for name, b := range map[string]Body{
		"Query": QueryBody, "HashQuery": hashQuery, "ExplainRequest": ExplainBody,
		"Registration": RegisterBody, "Unregistration": UnregisterBody, "Peer": PeerBody, "DrainRequest": DrainBody,
	} {
		var accepted []string
		for f, text := range fieldNames {
			if (b.accept &^ b.mooncake &^ aliases).has(field(f)) {
				accepted = append(accepted, text)
			}
		}
		slices.Sort(accepted)
		if specified := slices.Sorted(maps.Keys(spec.Components.Schemas[name].Value.Properties)); !slices.Equal(accepted, specified) {
			t.Errorf("%s: the server accepts %v, but docs/openapi.yaml has %v", name, accepted, specified)
		}
	}
}
