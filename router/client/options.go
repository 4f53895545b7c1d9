package client

import (
	"crypto/tls"
	"time"
)

// Options configures NewWithOptions.
type Options struct {
	// Timeout limits each attempt on one node; zero means no limit.
	Timeout time.Duration
	// Token returns the bearer token. It is called for every request, so the token can rotate.
	Token func() string
	// TLS configures HTTPS. If it is set, an address without a scheme defaults to HTTPS.
	TLS *tls.Config
}

// New is NewWithOptions with only a timeout.
func New(server string, timeout time.Duration) (*Client, error) {
	return NewWithOptions(server, Options{Timeout: timeout})
}
