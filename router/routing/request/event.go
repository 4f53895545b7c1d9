package request

import (
	"encoding/json"
	"fmt"

	"github.com/tidwall/gjson"
)

// Event returns an error of NewError as the last server-sent event of a stream for the API at path. The sequence
// number is that of the event in a stream of the Responses API, and 0 if no event before it had one.
//
// OpenAI's clients raise an error for any event with a member "error", and Anthropic's for an event named "error".
func (e *Error) Event(path string, sequence int) []byte {
	message := gjson.GetBytes(e.Body, "error.message").Str
	details := map[string]string{"type": "server_error", "code": e.Code, "message": message}
	data := map[string]any{"error": details}
	name := ""
	switch {
	case path == MessagesPath:
		name = "event: error\n"
		data["type"] = "error"
		details["type"] = "api_error"
	case path == ResponsesPath || sequence > 0: // a stored response streams under its own path
		name = "event: error\n"
		data["type"] = "error"
		data["code"] = e.Code
		data["message"] = message
		data["param"] = nil
		data["sequence_number"] = sequence
	}
	text, _ := json.Marshal(data) // strings and numbers always encode
	return fmt.Appendf(nil, "%sdata: %s\n\n", name, text)
}
