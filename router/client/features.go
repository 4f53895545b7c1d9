package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
)

// ErrUnsupported means that a node is too old for a request field.
var ErrUnsupported = errors.New("not supported by the cluster")

// oldestVersion is the oldest release of the nodes that the client supports.
const oldestVersion = "1.2"

// missingRoute returns the error for status 404 from a route that every supported node has.
func (c *Client) missingRoute(path string, kind error) error {
	text := fmt.Sprintf("%s has no route %s; this client requires version %s or later on all nodes", c.Base(), path, oldestVersion)
	return &Error{Status: http.StatusNotFound, Text: text, kind: kind}
}

// RequireFeature returns ErrUnsupported unless all nodes have a feature of api.Status.Features.
// Call it before sending such a field, because older nodes ignore unknown fields. Success is
// cached: a cluster's protocol version never falls.
func (c *Client) RequireFeature(ctx context.Context, feature string) error {
	if _, ok := c.features.Load(feature); ok {
		return nil
	}
	var status struct {
		Features []string `json:"features"`
	}
	if err := c.do(ctx, call{method: http.MethodGet, path: "/status", readOnly: true}, &status); err != nil {
		return err
	}
	if !slices.Contains(status.Features, feature) {
		version := oldestVersion
		if feature == api.FeaturePulls || feature == api.FeatureGradualDrain {
			version = "1.3"
		}
		return fmt.Errorf("%s is %w: it requires version %s or later on all nodes; upgrade them or omit it", feature, ErrUnsupported, version)
	}
	c.features.Store(feature, true)
	return nil
}

// RequireFeaturesOf calls RequireFeature for each feature that a registration uses.
func (c *Client) RequireFeaturesOf(ctx context.Context, r api.Registration) (err error) {
	if r.NoFullReports {
		err = c.RequireFeature(ctx, api.FeatureNoFullReports)
	}
	if err == nil && r.DynamoPublisher != 0 {
		err = c.RequireFeature(ctx, api.FeatureDynamo)
	}
	if err == nil && (r.Pool != "" || r.DescribesPool()) {
		err = c.RequireFeature(ctx, api.FeaturePools)
	}
	if err == nil && r.PoolStandbys != "" {
		err = c.RequireFeature(ctx, api.FeaturePoolStandbys)
	}
	if err == nil && r.PullAddress != "" {
		err = c.RequireFeature(ctx, api.FeaturePulls)
	}
	return err
}
