//! SF01xx: braces, quotes, comments and characters.

findings::family! {
    /// Braces, quotes, comments and characters.
    Syntax {
        UnclosedBlock = "SF0101" "unclosed-block":
            "A `{` has no `}` before the end of the configuration, or before a block that cannot stand in it. As in Keepalived, the following lines count for the open block, and blocks among them are lost. Close the block where it ends, on all nodes at once: lines that were lost then begin to count.";
        ExtraBrace = "SF0102" "extra-brace":
            "A `}` stands where no block is open. Keepalived reports it and reads on, so usually some earlier block was closed too soon and its last lines were read at the wrong level.";
        UnexpectedBrace = "SF0103" "unexpected-brace":
            "A `{` stands where no keyword opens a block. As in Keepalived, it is ignored, and its `}` ends the block around it: the lines behind that are lost.";
        MissingBrace = "SF0104" "missing-brace":
            "A keyword that opens a block is not followed by `{`. The lines after it, up to the next `}`, are read as the block, as in Keepalived. Words behind the keyword do not count.";
        UnclosedQuote = "SF0105" "unclosed-quote":
            "A double quote has no partner on its line. Everything up to the end of the line, comment signs included, belongs to the quoted text. Quotes never reach over several lines.";
        NotUtf8 = "SF0106" "not-utf8":
            "The file holds bytes that are not UTF-8 text. In a password they count as they are, in comments they do no harm. Names and paths that have them are not found. Save the file as UTF-8.";
        ByteOrderMark = "SF0107" "byte-order-mark":
            "The file starts with a byte order mark, as some Windows editors write it. Keepalived takes it for part of the first word; we skip it. Save the file without it.";
        NulByte = "SF0108" "nul-byte":
            "A line holds a NUL byte. Keepalived drops the rest of such a line, and so do we. The file is probably UTF-16, binary or damaged.";
        OddSpace = "SF0109" "odd-space":
            "A no-break space or another Unicode space outside quotes is read as a normal space. Keepalived takes it for part of a word and usually ignores the line, so nodes of a mixed pair may disagree. `standfast check --fix` replaces it; do that on all nodes.";
        PastedCharacter = "SF0120" "pasted-character":
            "An invisible character, a typographic quote or dash, or a Unicode space inside a value looks like plain text and means something else. They come from web pages and word processors. In keywords, options, patterns and passwords it is an error, and `standfast check --fix` replaces it. `auth_pass` and the keys of `auth_hmac` keep their bytes as in Keepalived, with a warning: change them on all nodes at once. So does an argument in single quotes within a quoted command. To keep all such characters of a file, add the comment line `# standfast: literal` to it.";
        GluedComment = "SF0110" "glued-comment":
            "A comment starts directly behind a word without a space. It works, since `#` and `!` start a comment anywhere outside double quotes; if the sign belongs to the value, as in a password, the value is cut short. Write a space before the comment, or put the value in double quotes.";
    }
}
