package api

import (
	"fmt"
	"net/url"
	"strings"
)

// ParseServingURL parses the base URL of an engine's HTTP API. It drops a trailing /v1,
// which OpenAI clients include. Credentials are refused because /workers shows the URL.
func ParseServingURL(text string) (*url.URL, error) {
	u, err := url.Parse(text)
	if err == nil && u.User != nil {
		return nil, fmt.Errorf("invalid serving URL for host %.200q: remove the credentials", u.Host)
	}
	if err != nil || !isBaseURL(u) {
		return nil, fmt.Errorf("invalid serving URL %.200q: expected http://host:port or https://host:port, optionally with a path", text)
	}
	u.Path = strings.TrimSuffix(strings.TrimRight(u.Path, "/"), "/v1")
	u.RawPath = ""
	return u, nil
}

func isBaseURL(u *url.URL) bool {
	isHTTP := u.Scheme == "http" || u.Scheme == "https"
	endsWithPath := u.RawQuery == "" && u.Fragment == ""
	return isHTTP && u.Hostname() != "" && endsWithPath
}
