package request

import "strings"

// Traits is what chat templates tell messages apart by. Many render earlier messages differently
// once a message with certain traits follows.
type Traits uint8

// The traits.
const (
	System    Traits = 1 << iota // a system or developer message
	User                         // the user's own text or media
	Tool                         // a tool call or its result
	Answer                       // a reply without a tool call
	Reasoning                    // in a field, a part or the text of a reply
)

// traitsOfType classifies a part of a message, or an item of the Responses API.
func traitsOfType(kind string) Traits {
	switch {
	case kind == "reasoning" || strings.HasSuffix(kind, "thinking"):
		return Reasoning
	case strings.HasSuffix(kind, "_call"), strings.HasSuffix(kind, "_output"): // the Responses API
		return Tool
	case strings.HasSuffix(kind, "tool_use"), strings.HasSuffix(kind, "tool_result"): // the Messages API
		return Tool
	}
	return 0
}

// traitsOfField classifies a field of a chat message. Clients also send these fields empty.
func traitsOfField(key, value string) Traits {
	switch {
	case len(value) <= len("null"):
	case key == `"tool_calls"` || key == `"function_call"`:
		return Tool
	case key == `"reasoning"` || key == `"reasoning_content"` || key == `"thinking"`:
		return Reasoning
	}
	return 0
}

// traitsOfMessage completes the traits of a message's type, fields and parts. Among those, User
// stands for any part that is neither a tool's nor reasoning.
func traitsOfMessage(role, text string, reply bool, found Traits) Traits {
	switch {
	case role == "system" || role == "developer":
		return System
	case role == "tool" || role == "function":
		return Tool
	case !reply && found&Tool != 0:
		return found & (Tool | User)
	case !reply:
		return User
	}
	if strings.Contains(text, "/think") { // JSON may escape the tag's brackets
		found |= Reasoning
	}
	if role == "assistant" && found&Tool == 0 {
		found |= Answer
	}
	return found &^ User
}
