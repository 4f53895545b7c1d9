package api

import (
	"net/url"
	"strconv"
)

// OwnersHeader carries an OwnerHint, encoded as a URL's query. A member adds it to a query's response if the request
// had ClusterHeader, and other members own the prompt's whole partition. Any member still serves any query.
const OwnersHeader = "X-Kvcluster-Owners"

// OwnerHint says which members could have served a query without an RPC, and how to find the partition of other
// prompts of its index group.
type OwnerHint struct {
	Partitions, Partition uint32
	Group, BlockSize      uint32
	Owners                []string // as in Member.Name
}

func (h *OwnerHint) numbers() map[string]*uint32 {
	return map[string]*uint32{"partitions": &h.Partitions, "partition": &h.Partition, "group": &h.Group, "block_size": &h.BlockSize}
}

// String returns the value of OwnersHeader.
func (h OwnerHint) String() string {
	values := url.Values{"owner": h.Owners}
	for key, number := range h.numbers() {
		values.Set(key, strconv.FormatUint(uint64(*number), 10))
	}
	return values.Encode()
}

// ParseOwnerHint is the inverse of OwnerHint.String. It ignores unknown keys.
func ParseOwnerHint(header string) (h OwnerHint, ok bool) {
	values, err := url.ParseQuery(header)
	if err != nil {
		return h, false
	}
	for key, number := range h.numbers() {
		n, err := strconv.ParseUint(values.Get(key), 10, 32)
		if err != nil {
			return h, false
		}
		*number = uint32(n)
	}
	h.Owners = values["owner"]
	return h, h.Partition < h.Partitions && h.BlockSize > 0
}
