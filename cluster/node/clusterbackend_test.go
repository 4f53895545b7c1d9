package node

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

func TestTheRouterReadsAClusterInSets(t *testing.T) {
	if indexer.InheritsSets(clusterSearcher{}) {
		t.Error("the router would expand every result to rows")
	}
}
