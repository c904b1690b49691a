//! SF01xx: braces, quotes, comments and characters.

findings::family! {
    /// Braces, quotes, comments and characters.
    Syntax {
        UnclosedBlock = "SF0101" "unclosed-block":
            "A `{` has no `}` before the end of the configuration, or before a block that is not allowed inside it. As in Keepalived, the following lines become part of the open block, and any blocks among them are ignored. Close the block on all nodes at once, because the ignored lines then take effect.";
        ExtraBrace = "SF0102" "extra-brace":
            "A `}` appears where no block is open. Keepalived reports it and continues. Usually an earlier block was closed too soon, and its last lines were read at the wrong level.";
        UnexpectedBrace = "SF0103" "unexpected-brace":
            "A `{` appears where no keyword opens a block. As in Keepalived, it is ignored and its `}` closes the enclosing block, so the rest of that block is lost.";
        MissingBrace = "SF0104" "missing-brace":
            "A keyword that opens a block is not followed by `{`. The lines after it, up to the next `}`, are read as the block, as in Keepalived. Words after the keyword are ignored.";
        UnclosedQuote = "SF0105" "unclosed-quote":
            "A double quote is not closed on its line. The rest of the line, including comment characters, becomes part of the quoted text. Quoted text cannot span lines.";
        NotUtf8 = "SF0106" "not-utf8":
            "The file contains bytes that are not valid UTF-8. In a password they are used unchanged, and in comments they are harmless. Names and paths that contain them are not found. Save the file as UTF-8.";
        ByteOrderMark = "SF0107" "byte-order-mark":
            "No longer reported: a byte order mark is dropped, and UTF-16 with one is decoded. Keepalived does neither, so save such a file as UTF-8 without the mark before Keepalived reads it.";
        NulByte = "SF0108" "nul-byte":
            "A line contains a NUL byte, so the file is refused. It is probably UTF-16 without a byte order mark, binary or damaged. Save it as UTF-8.";
        OddSpace = "SF0109" "odd-space":
            "A no-break space or another Unicode space outside quotes is read as a normal space. Keepalived treats it as part of a word and usually ignores the line, so nodes of a mixed pair may disagree. `standfast check --fix` replaces it; do that on all nodes.";
        PastedCharacter = "SF0120" "pasted-character":
            "An invisible character, a typographic quote or dash, or a Unicode space inside a value looks like plain text and means something else. They come from web pages and word processors. In keywords, options, patterns and passwords it is an error, and `standfast check --fix` replaces it. `auth_pass` and the keys of `auth_hmac` keep their bytes as in Keepalived, with a warning: change them on all nodes at once. So does an argument in single quotes within a quoted command. To keep all such characters of a file, add the comment line `# standfast: literal` to it.";
        GluedComment = "SF0110" "glued-comment":
            "A comment follows a word without a space. `#` and `!` start a comment anywhere outside double quotes, so a value that contains one, such as a password, is truncated. Add a space before the comment, or put the value in double quotes.";
    }
}
