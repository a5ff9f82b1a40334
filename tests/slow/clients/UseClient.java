// Uses the client that java.sh has generated, and prints the last revision. Takes the port.

import java.util.List;
import java.util.Map;
import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.*;
import org.openapitools.client.model.*;

public class UseClient {
    static final String KEY = "java/1";
    static final ApiClient client = new ApiClient();

    static void require(boolean holds, String what) {
        if (!holds) throw new AssertionError(what);
    }

    static long put(String value, String ifMatch) throws ApiException {
        Put put = new Put().value(value).encoding(Encoding.UTF8);
        return new KeysApi(client)
            .putKeyByQuery(put, KEY, null, null, null, null, ifMatch, null, null, null)
            .getRevision();
    }

    static Changes poll(String since) throws ApiException {
        return new ChangesApi(client).followChanges(KEY, null, null, null, null, null, null, null,
            since, null, null, null, null, null, 0, null, null, null, null, null);
    }

    public static void main(String[] arguments) throws Exception {
        client.setPort(Integer.parseInt(arguments[0]));
        long first = put("Ada", null);
        Item item = new KeysApi(client)
            .getKeyByQuery(KEY, null, null, null, Encoding.UTF8, null, null, null, null, null);
        require(item.getRevision() == first && item.getValue().equals("Ada"), "get");

        Changes start = poll(null);
        long second = put("Grace", "\"" + first + "\"");
        try {
            put("too late", "\"" + first + "\"");
            require(false, "a stale revision is refused");
        } catch (ApiException error) {
            Problem problem =
                client.getObjectMapper().readValue(error.getResponseBody(), Problem.class);
            require(problem.getCurrentRevision() == second, "the conflict names the revision");
        }
        List<Change> changes = poll(start.getHistory() + "." + start.getRevision()).getChanges();
        require(changes.size() == 1 && changes.get(0).getRevision() == second, "watch");

        Batch batch = new Batch()
            .addOpsItem(new CheckOp().op("check").revision(second).key(KEY))
            .addOpsItem(Map.of("op", "touch", "key", KEY, "ttl", 3600));
        long third = new BatchesApi(client).writeBatch(batch, null, null, null, null).getRevision();

        Object range = new RangesApi(client).scanRange(null, null, null, null, "java/", null, null,
            null, null, null, null, null, null, null, null,
            null, null, null, null, null, null, null);
        Page page = client.getObjectMapper().convertValue(range, Page.class);
        require(page.getCount() == 1 && page.getRevision() == third, "range");
        System.out.println(third);
    }
}
