// Package recording stores the batches of one publisher in a file and replays them. A Capture subscribes to
// a publisher and writes the file. A Player publishes the file at the recorded pace, faster, or at a fixed
// rate.
//
// A file is a header and frames, all integers little-endian:
//
//	header   8  magic "kvc-rec\n"
//	         4  version, 1
//	         8  time of the recording, ns since 1970
//	         4  CRC-32C of the 20 bytes before
//
//	frame    4  length n of the body
//	         4  CRC-32C of the body
//	         n  body:   8  ns since the recording's time, non-decreasing
//	                    8  sequence
//	                    2  length t of the topic
//	                    t  topic
//	                       payload, the rest
//
// If a file ends within a frame, as when the recorder was killed, Reader returns the complete frames and
// then ErrTruncated. The package does not parse payloads, so they are replayed byte for byte.
package recording
