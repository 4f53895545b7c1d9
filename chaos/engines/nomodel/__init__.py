"""A vLLM platform plugin that computes no model. The scheduler, cache manager and publisher remain vLLM's own."""


def register() -> str:
    return "nomodel.platform.NoModelPlatform"
