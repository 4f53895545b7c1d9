package server

import "testing"

func TestGzipNeedsAWeightAboveZero(t *testing.T) {
	if acceptsGzip("gzip;q=0") || acceptsGzip("identity") {
		t.Error("gzip is used although it is not accepted")
	}
}
