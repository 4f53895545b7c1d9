// Package mockdynamo imitates the workers and frontends of NVIDIA Dynamo: their events, recovery, discovery records
// and queries. Its encoders share no code with the decoders of transport/dynamo, and a test compares their bytes
// with a recording of the real thing.
package mockdynamo
