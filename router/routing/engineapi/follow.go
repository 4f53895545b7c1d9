package engineapi

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A registration by URL follows its engine: what the engine says now replaces what it said before, and only the
// operator's choices stay. Nodes, routers, pod discovery and kvcluster register all build their registrations with
// this file.
//
// A worker's model may be an alias, which the engine never lists. So a name that is missing from the engine's list
// may be an alias, or a model that the engine no longer serves. The path of the weights cannot tell these cases
// apart: new weights keep their name, and containers mount different models at one path. An operator's
// registration therefore records the engine's own name for the model, in an entry of the registration's
// maintainers.

// Choices are the values that an operator has set in place of what the engine reports. A zero field follows the
// engine.
type Choices struct {
	Model     string
	ModelPath string
	BlockSize uint32
}

// record is the entry catalog.EngineRecord of a registration's maintainers.
type record struct {
	engineModel string // the name that the engine gave itself; "" = there is no record
	modelPath   string // as in Choices
	blockSize   uint32
	secondName  bool // the worker's model was another of the engine's names, and so is no alias
}

// readRecord returns the record in a registration's maintainers, and the other maintainers. It ignores fields that
// it cannot parse.
func readRecord(maintainers string) (r record, others string) {
	var entries []string
	for entry := range strings.SplitSeq(maintainers, ",") {
		query, isRecord := strings.CutPrefix(entry, catalog.EngineRecord)
		if !isRecord {
			entries = append(entries, entry)
			continue
		}
		fields, _ := url.ParseQuery(query) // it returns the valid fields
		r = record{engineModel: fields.Get("model"), modelPath: fields.Get("model_path"), secondName: fields.Has("second_name")}
		if size, err := strconv.ParseUint(fields.Get("block_size"), 10, 32); err == nil {
			r.blockSize = uint32(size)
		}
	}
	return r, strings.Join(entries, ",")
}

func (r record) String() string {
	fields := url.Values{"model": {r.engineModel}}
	if r.modelPath != "" {
		fields.Set("model_path", r.modelPath)
	}
	if r.blockSize != 0 {
		fields.Set("block_size", fmt.Sprint(r.blockSize))
	}
	if r.secondName {
		fields.Set("second_name", "true")
	}
	return catalog.EngineRecord + fields.Encode()
}

// RecordedName returns the name that a worker's engine gave itself when it was registered, or "" if that is unknown.
func RecordedName(maintainers string) string {
	r, _ := readRecord(maintainers)
	return r.engineModel
}

// Serves reports whether an engine that lists the given names serves a worker's model. That model may be an alias
// of the recorded name.
func Serves(names []string, model, recordedName string) bool {
	return slices.Contains(names, model) || recordedName != "" && slices.Contains(names, recordedName)
}

// Apply returns r with the engine's model, weights and block size, unless the operator has chosen other values.
// Model and BlockSize are zero if neither the engine nor the operator gives them.
func (d Description) Apply(r client.Registration, chosen Choices) client.Registration {
	r.Model = cmp.Or(chosen.Model, d.Model)
	r.ModelPath = cmp.Or(chosen.ModelPath, d.ModelPath)
	r.BlockSize = cmp.Or(chosen.BlockSize, d.BlockSize)
	r.UntrackedGroups = d.UntrackedGroups
	if r.CountCopies || r.NoFullReports { // the index can outgrow the cache only if one of these options is wrong
		r.Capacity = cmp.Or(d.Capacity, r.Capacity)
	}
	if d.Model == "" || !catalog.HasMaintainer(r.Maintainers, catalog.OperatorMaintainer) {
		return r
	}
	now := record{engineModel: d.Model, secondName: slices.Contains(d.OtherNames, r.Model)}
	if chosen.ModelPath != d.ModelPath {
		now.modelPath = chosen.ModelPath
	}
	if chosen.BlockSize != d.BlockSize {
		now.blockSize = chosen.BlockSize
	}
	_, others := readRecord(r.Maintainers)
	r.Maintainers = others + "," + now.String()
	return r
}

// Follow returns an existing registration, updated to what the engine says now. The result's BlockSize is 0 if the
// engine has changed its model, and neither the engine nor the operator gives a block size.
func (d Description) Follow(registered client.Registration) client.Registration {
	if d.NameInMetrics != "" {
		d.Model = changedName(d.NameInMetrics, registered)
	}
	chosen, sameModel := d.choicesIn(registered)
	if !sameModel { // a chosen block size belonged to the old model, so it is used only if the engine reports none
		registered.Capacity = 0
		return d.Apply(registered, Choices{BlockSize: cmp.Or(d.BlockSize, chosen.BlockSize)})
	}
	d.ModelPath = cmp.Or(d.ModelPath, unlessChosen(registered.ModelPath, chosen.ModelPath))
	d.BlockSize = cmp.Or(d.BlockSize, unlessChosen(registered.BlockSize, chosen.BlockSize))
	return d.Apply(registered, chosen)
}

// changedName returns the name that a vLLM's metrics give its model, or "" if they show no change of a registration.
// The metrics have only the engine's first name, so they say nothing about a worker that has its second.
func changedName(inMetrics string, r client.Registration) string {
	then, _ := readRecord(r.Maintainers)
	name := inMetrics
	if name != cmp.Or(then.engineModel, r.Model) { // otherwise the engine was started with that very path
		name = hubName(name)
	}
	if then.secondName || name == then.engineModel {
		return ""
	}
	return name
}

// unlessChosen returns a registered value if it came from the engine, and otherwise zero.
func unlessChosen[T comparable](registered, chosen T) (reported T) {
	if registered == chosen {
		return reported
	}
	return registered
}

// choicesIn returns the operator's choices in a registration, and whether the engine still serves the registered
// model.
func (d Description) choicesIn(r client.Registration) (chosen Choices, sameModel bool) {
	then, _ := readRecord(r.Maintainers)
	recorded := Choices{r.Model, then.modelPath, then.blockSize}
	names := append([]string{d.Model}, d.OtherNames...)
	listed := d.Model == "" || slices.Contains(names, r.Model)
	switch {
	case !catalog.HasMaintainer(r.Maintainers, catalog.OperatorMaintainer): // it always has the engine's first name
		return recorded, d.Model == "" || d.Model == r.Model
	case then.engineModel == r.Model || then.secondName: // no alias
		return recorded, listed
	case then.engineModel != "":
		return recorded, listed || slices.Contains(names, then.engineModel)
	}
	// Release 1.2 stored no record, so any difference may be the operator's choice, and an upgrade must keep it. Other
	// weights show another model only if the ports have moved too, or if the worker is named after its old weights, as
	// engines name their model by default.
	otherWeights := r.ModelPath != "" && d.ModelPath != "" && r.ModelPath != d.ModelPath
	samePorts := slices.ContainsFunc(d.Sources, func(s Source) bool { return s.Endpoint == r.Endpoint })
	if !listed && otherWeights && (!samePorts || r.Model == r.ModelPath) {
		return Choices{}, false
	}
	chosen = Choices{Model: r.Model, BlockSize: r.BlockSize}
	if otherWeights {
		chosen.ModelPath = r.ModelPath
	}
	return chosen, true
}

// Registrations returns a copy of r for each source, with its rank and endpoints.
func (d Description) Registrations(r client.Registration) (ranks []client.Registration) {
	for _, s := range d.Sources {
		r.Rank = s.Rank
		r.Endpoint = s.Endpoint
		r.Replay = s.Replay
		r.Topic = s.Topic
		ranks = append(ranks, r)
	}
	return ranks
}
