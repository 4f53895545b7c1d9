package api

// Explanation is the JSON response of /explain: why one rank scores a prompt as it does.
// GPU, CPU and Disk are cumulative scores in tokens. Blocks are numbered from 0.
type Explanation struct {
	Instance  ID      `json:"instance_id"`
	Rank      uint32  `json:"dp_rank"`
	Model     string  `json:"model_name"`
	Group     string  `json:"routing_group"`
	BlockSize uint32  `json:"block_size"`
	Tokens    int     `json:"tokens,omitempty"` // omitted for a prompt given as hashes
	Blocks    int     `json:"blocks"`
	GPU       uint64  `json:"gpu"`
	CPU       uint64  `json:"cpu"`
	Disk      uint64  `json:"disk"`
	Stops     []Stop  `json:"stops"`
	Path      []Block `json:"path"`

	Partial  bool     `json:"partial,omitempty"`
	Missing  []string `json:"missing,omitzero"`
	Stale    bool     `json:"stale,omitempty"`
	MapAgeMs *uint64  `json:"map_age_ms,omitempty"`
	Doubts   []Doubt  `json:"doubts,omitempty"` // of this rank
}

// Stop is a block at which a score ends before the prompt does.
type Stop struct {
	Count  string  `json:"count"` // "device" or "all tiers"
	Block  int     `json:"block"`
	Reason string  `json:"reason"` // of the first cause
	Causes []Cause `json:"causes"` // most certain first
}

// Cause is one possible reason for a Stop.
type Cause struct {
	Reason string `json:"reason"`
	Text   string `json:"text"`
}

// Block is the state of one block of the prompt.
type Block struct {
	Block   int      `json:"block"`
	Hash    uint64   `json:"tokens_hash"`
	Tiers   []string `json:"tiers"` // in which this rank holds it
	Known   bool     `json:"known"` // to the index, from any rank
	Evicted bool     `json:"evicted"`
}
