package oplist

// Known holds the expected figures for a list of the public conversation trace. The figures
// were obtained by independent implementations: a Rust index, a brute-force script
// and a Go prototype agree.
type Known struct {
	Totals   Totals // only the fields that are published; the rest is 0
	Complete bool   // Totals has events, blocks and the checksum
	Answers  Answers
}

// Conversation is the file name of the trace that Known describes: 12,031 requests of
// the FAST'25 release of kvcache-ai/Mooncake.
const Conversation = "conversation_trace.jsonl"

// ConversationKnown returns the known figures of a list of that trace.
func ConversationKnown(c Config) (Known, bool) {
	switch c {
	case Config{Copies: 4, Workers: 128, Capacity: 8192}:
		return Known{
			Totals: Totals{
				Queries: 48124, QueryHashes: 4616000, StoredEvents: 48108, StoredBlocks: 4304752,
				RemovedEvents: 37812, RemovedBlocks: 3256176, Held: 1048576, Distinct: 781104,
				Checksum: 0x5f8cec62dff196bc,
			},
			Complete: true,
			Answers:  Answers{Rows: 1537856, DepthSum: 9307024, Hash: 0xffcb5dfcc0a9d089},
		}, true
	case Config{Copies: 1, Workers: 16, Capacity: 2048}:
		return Known{
			Totals: Totals{
				Queries: 12031, QueryHashes: 1154000, StoredEvents: 12027, StoredBlocks: 1093852,
				RemovedEvents: 11726, RemovedBlocks: 1061084, Held: 32768,
				Checksum: 0x8d1a00e9a331b372,
			},
			Complete: true,
			Answers:  Answers{Rows: 192360, DepthSum: 940220, Hash: 0x33034898e0355e76},
		}, true
	case Config{Copies: 4, Workers: 32, Capacity: 8192}:
		return Known{Answers: Answers{Rows: 384848, DepthSum: 2833120, Hash: 0x589d9c880382dc95}}, true
	}
	return Known{}, false
}
