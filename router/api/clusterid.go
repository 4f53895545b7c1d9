package api

import (
	"crypto/rand"
	"fmt"
	"strconv"
	"strings"
)

// A new cluster has a random ID. A recovered one has FAMILY-GENERATION-RANDOM, where FAMILY is the beginning of the
// first ID. Clients can thus tell it from a second cluster at one of their addresses.
const (
	familyLength = 8
	randomLength = 14
)

// RecoveredClusterID returns a new ID for a cluster that is rebuilt from a data directory of the given one.
func RecoveredClusterID(id string) string {
	family, generation := lineage(id)
	return fmt.Sprintf("%s-%d-%s", family, generation+1, rand.Text()[:randomLength])
}

// ClusterSucceeds reports whether a cluster was rebuilt from an earlier one, directly or in several steps.
func ClusterSucceeds(id, earlier string) bool {
	family, generation := lineage(id)
	earlierFamily, earlierGeneration := lineage(earlier)
	return family == earlierFamily && generation > earlierGeneration
}

func lineage(id string) (family string, generation uint64) {
	family, rest, _ := strings.Cut(id, "-")
	number, _, _ := strings.Cut(rest, "-")
	generation, err := strconv.ParseUint(number, 10, 32)
	if err != nil { // a first ID has none
		generation = 0
	}
	return family[:min(len(family), familyLength)], generation
}
