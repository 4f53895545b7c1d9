// Command kvcluster-llmd is llm-d's endpoint picker with one more plugin, which takes prefix
// matches from kvcluster. Its flags are llm-d's. See docs/llm-d.md.
package main

import (
	"os"

	"github.com/llm-d/llm-d-router/cmd/epp/runner"
	"github.com/llm-d/llm-d-router/pkg/epp/framework/interface/plugin"
	"github.com/llm-d/llm-d-router/pkg/epp/framework/plugins/requestcontrol/dataproducer/tokenizer"
	ctrl "sigs.k8s.io/controller-runtime"

	"github.com/kvcluster/kvcluster/cmd/kvcluster-llmd/internal/producer"
)

func main() {
	log := producer.NewLogger(ctrl.Log.WithName(producer.Type))
	plugin.Register(producer.Type, plugin.StabilityBeta, producer.Factory(tokenizer.TokenizedPromptDataKey, log))
	if runner.NewRunner().Run(ctrl.SetupSignalHandler()) != nil {
		os.Exit(1) // the runner has logged the error
	}
}
